#!/bin/sh
# The programs of the stack: shop.sh NAME. Each records what happens to it in /srv/shop/events, and exits with 0 when it
# is asked to stop.
name=$1
cd /srv/shop || exit 1

record() { echo "$name $*" >>events; }
reach_database() { nc -w 20 db 5432 -e true; }

stop() {
    record "got $1"
    if [ "$name" = web ] && [ -e drain-seconds ]; then
        sleep "$(cat drain-seconds)"
        reach_database && record "reached db"
    fi
    record stopped
    exit 0
}

if [ "$name" = page ]; then
    printf 'Content-Type: text/plain\r\n\r\n'
    reach_database && echo db
    # The gateway has no route to containers, so it can answer only if the server masquerades them.
    ping -c 1 -W 10 "$(cat gateway)" >/dev/null && echo gateway
    exit 0
fi

trap 'stop TERM' TERM
trap 'stop USR1' USR1
record started
case $name in
web)
    mkdir -p /tmp/www/cgi-bin
    printf '#!/bin/sh\nexec sh /srv/shop/shop.sh page\n' >/tmp/www/cgi-bin/index.cgi
    chmod +x /tmp/www/cgi-bin/index.cgi
    httpd -f -p 8000 -h /tmp/www &
    ;;
migrate) until [ -e may-finish ]; do sleep 3; done & ;;
*) sleep 99999 & ;;
esac
wait $!
