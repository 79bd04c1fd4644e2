# Runs a program that writes the data directory. A partial copy can look like a database, so it is deleted if the program
# fails. If this script is interrupted too, member.py finds the marker and deletes the copy.
set -eu
touch /data/incomplete
sync /data
status=0
"$@" || { status=$?; rm -rf "$PGDATA"; }
sync --file-system /data
rm /data/incomplete
sync /data
exit $status
