# A member with a new disk replaces its entry, if a working cluster has seen it start before.
set -eu
me=$(hostname) state=new
for peer in kv-1 kv-2 kv-3; do
    [ ! -d /data/etcd/member ] || break
    control="etcdctl --endpoints $peer:2379 --command-timeout 2s"
    [ $peer != "$me" ] && $control endpoint health || continue
    state=existing members=$($control member list)
    old=$(echo "$members" | grep "//$me:2379" | cut -d, -f1)
    [ -z "$old" ] || $control member remove "$old"
    $control member list | grep -q "//$me:2380" || until $control member add "$me" --peer-urls "http://$me:2380"; do sleep 1; done
    break
done
exec etcd --name "$me" --data-dir /data/etcd --log-level error --initial-cluster-state $state \
    --listen-peer-urls http://0.0.0.0:2380 --initial-advertise-peer-urls "http://$me:2380" \
    --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls "http://$me:2379" \
    --initial-cluster kv-1=http://kv-1:2380,kv-2=http://kv-2:2380,kv-3=http://kv-3:2380
