# The driver and its StorageClass are named after the release. See docs/manual/kubernetes.md.

image: mooseng:0.1.0
imagePullSecrets: []

# From `mooseng export create k8s /k8s rw squash=none quotas deny=mkdev classes=…`. The provisioner uses it once.
# Pass it with --set-file, so that no command line has it.
token: ""

storageClass:
  isDefault: false
  reclaimPolicy: Delete
  # `class`: a class that the export's `classes=` names, such as copies=3 or acme.
  # `inodes`: max files and directories in each claim; by default one for each 16 KiB.
  parameters: {}

# Where the pods serve /health, /ready and /metrics. The driver and the mount use ports of their node, so a second
# release needs other ones. Without IPv4, the address is "[::]".
http: {address: 0.0.0.0, provisionerPort: 9441, driverPort: 9442, mountPort: 9443}

provisioner:
  resources: {}

# The mount and the driver on each node.
nodes:
  kubeletDirectory: /var/lib/kubelet
  # Flags of `mooseng mount`.
  mountFlags: [--syncfs=false, --write-behind=off]
  mountResources: {}
  nodeSelector: {}
  tolerations: [{operator: Exists}]
  priorityClassName: system-node-critical

servers:
  # Run MooseNG's servers, too, with the network and the disks of their nodes.
  enabled: false
  nodeSelector: {mooseng/server: "true"}
  tolerations: []
  resources: {}
  # The node that creates the cluster, while there is no token.
  first: ""
  # From `mooseng token create host`, for all other nodes. Pass it with --set-file.
  token: ""
  # Directories of each node for file data. By default, one in /var/lib/mooseng.
  disks: []
