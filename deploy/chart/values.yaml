# docs/kubernetes.md explains these settings.

# vxlan, direct or wireguard. Empty: vxlan, but a cluster keeps WireGuard.
mode: ""
# true or false. Empty: a new cluster enforces NetworkPolicies, and an upgraded cluster keeps its behaviour.
networkPolicy: ""
# The interface between the nodes, by name or by subnet, or a list of them. Empty: the one with kubelet's address.
interface: ""
# The MTU of the pods. Empty: the node's MTU minus the headers of the tunnel.
mtu: ""
# The subnets to which pods' packets are not masqueraded.
noMasquerade: []
# The UDP ports of the tunnels. Empty: 4789 and 4796.
ports:
  vxlan: ""
  wireguard: ""
# The keys of /etc/cni/cnm-firewall.json for all nodes, like {allowedTables: [inet filter]}. A node's file overrides them.
firewall: {}

image:
  repository: localhost/cnm
  # Empty: the version of the chart.
  tag: ""
  # Empty: the default of Kubernetes.
  pullPolicy: ""
  pullSecrets: []

# The directories of the nodes.
directories:
  plugins: /opt/cni/bin
  networks: /etc/cni/net.d
  sandboxes: /run/netns

metrics:
  # Serves the metrics at all addresses of the nodes, instead of 127.0.0.1, and annotates the pods for Prometheus.
  scrape: false
  port: 9794

# The API server, if cnm's pods cannot reach it through kube-proxy.
api:
  host: ""
  port: 6443

resources:
  requests: {cpu: 20m, memory: 48Mi}
nodeSelector:
  kubernetes.io/os: linux
tolerations:
- operator: Exists
