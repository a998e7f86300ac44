# The driver and its StorageClass are named after the release. See docs/manual/kubernetes.md.

image: mooseng:0.1.0
imagePullSecrets: []

# From `mooseng access grant k8s /k8s rw squash=none quotas deny=mkdev`. The provisioner uses it once.
token: ""

storageClass:
  isDefault: false
  reclaimPolicy: Delete
  # `class`: a storage class of MooseNG, such as copies=3. `inodes`: max files and directories in each claim.
  parameters: {}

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
  # From `mooseng node token`, for all other nodes.
  token: ""
  # Directories of each node for file data. By default, one in /var/lib/mooseng.
  disks: []
