"""Patroni, etcd3gw and tooz, unchanged, against `http.etcd_protocol` on real nodes."""
