# Succeeds if this member is ready, and otherwise prints why not. status.py decides.
cd /run/member
exec curl --silent --max-time 4 --fail-with-body --cacert tls.crt --cert tls.crt --key tls.key https://localhost:8009/ready
