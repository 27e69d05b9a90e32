apiVersion: v2
name: quorate
description: A drop-in replacement for etcd v3. The values use the same names as Bitnami's etcd chart.
type: application
version: 0.2.0
appVersion: 0.2.0
