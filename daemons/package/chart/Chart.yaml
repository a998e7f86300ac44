apiVersion: v2
name: mooseng
description: Claims on a MooseNG cluster, and optionally its servers
version: 0.1.0
appVersion: 0.1.0
