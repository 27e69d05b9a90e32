# Default configuration: a single-member cluster that accepts only local clients.
# The keys are the same as in etcd's configuration file; see `quorate --help`.
# For a three-member cluster with TLS, see /usr/share/doc/quorate/examples/quorate.yml.
name: default
data-dir: /var/lib/quorate/data
# These are etcd's default ports. Change them if etcd also runs on this machine.
listen-client-urls: http://127.0.0.1:2379
advertise-client-urls: http://127.0.0.1:2379
listen-peer-urls: http://127.0.0.1:2380
initial-advertise-peer-urls: http://127.0.0.1:2380
initial-cluster: default=http://127.0.0.1:2380
