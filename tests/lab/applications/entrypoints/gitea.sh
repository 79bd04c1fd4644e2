# Serves Gitea with SQLite. In an empty directory, it writes the settings and creates the user `admin`.
set -eu
export GITEA_WORK_DIR=/data GITEA_CUSTOM=/data/custom HOME=/data USER=git
as_git="setpriv --reuid git --regid git --clear-groups"
chown git: /data
if [ ! -e /data/custom/conf/app.ini ]; then
    $as_git mkdir -p /data/custom/conf
    printf '%s\n' 'RUN_USER = git' '[database]' 'DB_TYPE = sqlite3' '[security]' 'INSTALL_LOCK = true' '[server]' \
        'DISABLE_SSH = true' '[cron.update_checker]' 'ENABLED = false' | $as_git tee /data/custom/conf/app.ini
    $as_git gitea migrate
    $as_git gitea admin user create --admin --username admin --password "$ADMIN_PASSWORD" --email admin@lab.test
fi
exec $as_git gitea web
