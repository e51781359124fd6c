# The pod network of a Kubernetes cluster: see docs/kubernetes.md. The settings are the variables of the container `agent`.
# scripts/manifest generates this file from deploy/chart.
apiVersion: v1
kind: Namespace
metadata:
  name: cnm
  labels: {pod-security.kubernetes.io/enforce: privileged}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: cnm
  namespace: cnm
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: cnm}
rules:
- {apiGroups: [""], resources: [nodes, namespaces, pods], verbs: [list, watch]}
- {apiGroups: [networking.k8s.io], resources: [networkpolicies], verbs: [list, watch]}
- {apiGroups: [""], resources: [nodes/status], verbs: [patch]} # for an annotation, and the condition NetworkUnavailable
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: cnm}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cnm}
subjects:
- kind: ServiceAccount
  name: cnm
  namespace: cnm
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: cnm
  namespace: cnm
rules:
- {apiGroups: [""], resources: [events], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: cnm
  namespace: cnm
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: cnm}
subjects:
- kind: ServiceAccount
  name: cnm
  namespace: cnm
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: cnm
  namespace: cnm
spec:
  updateStrategy:
    rollingUpdate: {maxUnavailable: 10%}
  selector:
    matchLabels: {app.kubernetes.io/name: cnm}
  template:
    metadata:
      labels: {app.kubernetes.io/name: cnm}
    spec:
      hostNetwork: true
      dnsPolicy: Default
      nodeSelector: {"kubernetes.io/os":"linux"}
      priorityClassName: system-node-critical
      serviceAccountName: cnm
      tolerations: [{"operator":"Exists"}]
      securityContext:
        seccompProfile: {type: RuntimeDefault}
        seLinuxOptions: {type: spc_t} # for the directories of the node

      initContainers:
      - name: install
        image: localhost/cnm:0.10.0
        args: [install, /opt/cni/bin]
        env:
        # The keys of /etc/cni/cnm-firewall.json for all nodes, as JSON. A node's own file overrides them.
        - {name: FIREWALL, value: "{}"}
        resources: {"requests":{"cpu":"20m","memory":"48Mi"}}
        securityContext:
          readOnlyRootFilesystem: true
          allowPrivilegeEscalation: false
          # DAC_OVERRIDE: the directory may belong to another user. NET_ADMIN reads the firewall before an upgrade.
          capabilities: {drop: [ALL], add: [DAC_OVERRIDE, NET_ADMIN]}
        volumeMounts:
        - {name: plugins, mountPath: /opt/cni/bin}
        - {name: settings, mountPath: /etc/cni, readOnly: true}
        - {name: networks, mountPath: /etc/cni/net.d, readOnly: true}
        - {name: socket, mountPath: /run/cnm}

      containers:
      - name: agent
        image: localhost/cnm:0.10.0
        args: [run]
        env:
        # vxlan, direct or wireguard. Empty: vxlan, but a cluster keeps WireGuard.
        - {name: MODE, value: ""}
        # true or false. Empty: a new cluster enforces NetworkPolicies, and an upgraded cluster keeps its behaviour.
        - {name: NETWORK_POLICY, value: ""}
        # The interface between the nodes, by name or by subnet; several with commas. Empty: the one with kubelet's address.
        - {name: INTERFACE, value: ""}
        # The MTU of the pods. Empty: the node's MTU minus the headers of the tunnel.
        - {name: MTU, value: ""}
        # The subnets to which pods' packets are not masqueraded, with commas between them.
        - {name: NO_MASQUERADE, value: ""}
        # The UDP ports of the tunnels. Empty: 4789 and 4796.
        - {name: VXLAN_PORT, value: ""}
        - {name: WIREGUARD_PORT, value: ""}
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
        - {name: METRICS_ADDRESS, value: "127.0.0.1:9794"}
        readinessProbe:
          exec:
            command: [cnm-kubernetes, ready]
          periodSeconds: 5
          timeoutSeconds: 10
          failureThreshold: 2
        livenessProbe:
          exec:
            command: [cnm-kubernetes, alive]
          periodSeconds: 10
          timeoutSeconds: 10
          failureThreshold: 2
          terminationGracePeriodSeconds: 5
        resources: {"requests":{"cpu":"20m","memory":"48Mi"}}
        securityContext:
          readOnlyRootFilesystem: true
          # NET_RAW pings other nodes. SYS_ADMIN enters the sandboxes of pods, to repair them and to change their MTU.
          capabilities: {drop: [ALL], add: [DAC_OVERRIDE, NET_ADMIN, NET_RAW, SYS_ADMIN, SYS_CHROOT, SYS_PTRACE]}
          appArmorProfile: {type: Unconfined} # the default profile forbids to mount
        volumeMounts:
        - {name: pod, mountPath: /run}
        - {name: socket, mountPath: /run/cnm}
        - {name: host-lock, mountPath: /run/cnm.lock}
        - {name: network-locks, mountPath: /run/cnm-networks.lock}
        - {name: sandbox-locks, mountPath: /run/cnm-sandboxes.lock}
        - {name: node-init, mountPath: /node-init, readOnly: true}
        - {name: plugins, mountPath: /opt/cni/bin, readOnly: true}
        - {name: settings, mountPath: /etc/cni, readOnly: true}
        - {name: networks, mountPath: /etc/cni/net.d}
        - {name: state, mountPath: /var/lib/cni}
        - {name: stamp, mountPath: /var/lib/kubelet/cnm}

      volumes:
      - {name: pod, emptyDir: {medium: Memory}}
      - {name: plugins, hostPath: {path: /opt/cni/bin, type: DirectoryOrCreate}}
      - {name: settings, hostPath: {path: /etc/cni, type: DirectoryOrCreate}}
      - {name: networks, hostPath: {path: /etc/cni/net.d, type: DirectoryOrCreate}}
      - {name: state, hostPath: {path: /var/lib/cni, type: DirectoryOrCreate}}
      # With SYS_PTRACE, /proc/1/root shows the sandboxes of new pods, also on a node without shared mounts.
      # With SYS_CHROOT, cnm reads the container runtime's plugin directory there.
      - {name: node-init, hostPath: {path: /proc/1}}
      # `kubeadm reset` deletes this directory. That keeps new pods from getting addresses of the old podCIDR.
      - {name: stamp, hostPath: {path: /var/lib/kubelet/cnm, type: DirectoryOrCreate}}
      - {name: socket, hostPath: {path: /run/cnm, type: DirectoryOrCreate}}
      - {name: host-lock, hostPath: {path: /run/cnm.lock, type: FileOrCreate}}
      - {name: network-locks, hostPath: {path: /run/cnm-networks.lock, type: FileOrCreate}}
      - {name: sandbox-locks, hostPath: {path: /run/cnm-sandboxes.lock, type: FileOrCreate}}
