# Serves the sites in /etc/nginx/conf.d.
rm -f /etc/nginx/sites-enabled/default
exec nginx -g 'daemon off;'
