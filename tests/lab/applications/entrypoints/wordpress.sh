# Serves WordPress with Apache. The database's settings come from WORDPRESS_DB_*.
set -e
cat >/etc/wordpress/config-default.php <<'PHP'
<?php
foreach (['HOST', 'NAME', 'USER', 'PASSWORD'] as $key) define("DB_$key", getenv("WORDPRESS_DB_$key"));
define('WP_CONTENT_DIR', '/var/lib/wordpress/wp-content');
define('WP_HTTP_BLOCK_EXTERNAL', true);
define('DISABLE_WP_CRON', true);
PHP
cat >/etc/apache2/sites-enabled/000-default.conf <<'CONF'
DocumentRoot /usr/share/wordpress
Alias /wp-content /var/lib/wordpress/wp-content
<Directory /var/lib/wordpress/wp-content>
    Require all granted
</Directory>
CONF
chown www-data: /var/lib/wordpress/wp-content/uploads
. /etc/apache2/envvars
mkdir -p "$APACHE_RUN_DIR" "$APACHE_LOCK_DIR"
exec apache2 -DFOREGROUND
