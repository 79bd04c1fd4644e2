# Keeps assigning the floating address to this task's server. Once is not enough: a call can fail, and the provider can
# carry out the previous holder's last call after this one's first.
export HCLOUD_TOKEN="$(cat /run/secrets/token)"
while true; do
    timeout 20 hcloud floating-ip assign "$FLOATING_IP" "$SERVER"
    sleep 15
done
