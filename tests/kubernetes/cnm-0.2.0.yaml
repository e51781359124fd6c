# The pod network of a Kubernetes cluster: see docs/kubernetes.md. The settings are the variables of the container `agent`.
apiVersion: v1
kind: Namespace
metadata:
  name: cnm
  labels: {pod-security.kubernetes.io/enforce: privileged}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: cnm, namespace: cnm}
---
# The first agent writes the key of the cluster. Applying this file again keeps it.
apiVersion: v1
kind: Secret
metadata: {name: cnm, namespace: cnm}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: cnm, namespace: cnm}
rules:
- {apiGroups: [""], resources: [secrets], resourceNames: [cnm], verbs: [list, watch, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: cnm, namespace: cnm}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: cnm}
subjects:
- {kind: ServiceAccount, name: cnm, namespace: cnm}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: cnm}
rules:
- {apiGroups: [""], resources: [nodes], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: cnm}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cnm}
subjects:
- {kind: ServiceAccount, name: cnm, namespace: cnm}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: cnm, namespace: cnm}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: cnm}
  template:
    metadata:
      labels: {app.kubernetes.io/name: cnm}
      annotations: {kubectl.kubernetes.io/default-container: network}
    spec:
      hostNetwork: true
      dnsPolicy: Default
      nodeSelector: {kubernetes.io/os: linux}
      priorityClassName: system-node-critical
      serviceAccountName: cnm
      tolerations:
      - operator: Exists
      securityContext:
        seccompProfile: {type: RuntimeDefault}
        seLinuxOptions: {type: spc_t} # for the directories of the node

      initContainers:
      - name: install
        image: localhost/cnm:0.2.0
        args: [install, /opt/cni/bin]
        securityContext:
          readOnlyRootFilesystem: true
          allowPrivilegeEscalation: false
          capabilities: {drop: [ALL], add: [DAC_OVERRIDE]} # the directory may belong to another user
        volumeMounts:
        - {name: plugins, mountPath: /opt/cni/bin}

      containers:
      # Talks to the API and to the other nodes.
      - name: agent
        image: localhost/cnm:0.2.0
        args: [agent]
        env:
        # The --cluster-cidr of kube-controller-manager. For dual stack: 10.244.0.0/16,fd00:244::/56
        - {name: POD_SUBNETS, value: 10.244.0.0/16}
        # Whether WireGuard encrypts the packets between the nodes.
        - {name: ENCRYPTED, value: "false"}
        # The MTU of the pods. Empty: the node's MTU, minus the headers of the tunnel.
        - {name: MTU, value: ""}
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        readinessProbe:
          httpGet: {host: 127.0.0.1, port: 9794, path: /metrics}
          periodSeconds: 5
          timeoutSeconds: 5
        resources:
          requests: {cpu: 20m, memory: 32Mi}
        securityContext:
          readOnlyRootFilesystem: true
          allowPrivilegeEscalation: false
          capabilities: {drop: [ALL], add: [NET_ADMIN, NET_RAW]}
        volumeMounts:
        - {name: pod, mountPath: /run}
        - {name: socket, mountPath: /run/cnm}
        - {name: host-lock, mountPath: /run/cnm.lock}
        - {name: agent-state, mountPath: /var/lib/cni/overlay-agent}

      # Creates the network of a node without pods, and restores deleted rules. It listens on no port.
      - name: network
        image: localhost/cnm:0.2.0
        args: [network]
        startupProbe:
          exec:
            command: [cnm-kubernetes, ready]
          periodSeconds: 2
          timeoutSeconds: 10
          failureThreshold: 1800
        resources:
          requests: {cpu: 10m, memory: 16Mi}
        securityContext:
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL], add: [NET_ADMIN, SYS_ADMIN]} # to create and enter network namespaces
          appArmorProfile: {type: Unconfined} # the default profile forbids to mount one
        volumeMounts:
        - {name: pod, mountPath: /run}
        - {name: socket, mountPath: /run/cnm, readOnly: true}
        - {name: host-lock, mountPath: /run/cnm.lock}
        - {name: network-locks, mountPath: /run/cnm-networks.lock}
        - {name: sandbox-locks, mountPath: /run/cnm-sandboxes.lock}
        - {name: sandboxes, mountPath: /run/netns, mountPropagation: HostToContainer}
        - {name: plugins, mountPath: /opt/cni/bin, readOnly: true}
        - {name: networks, mountPath: /etc/cni/net.d}
        - {name: state, mountPath: /var/lib/cni}

      volumes:
      - {name: pod, emptyDir: {medium: Memory}}
      - {name: plugins, hostPath: {path: /opt/cni/bin, type: DirectoryOrCreate}}
      - {name: networks, hostPath: {path: /etc/cni/net.d, type: DirectoryOrCreate}}
      - {name: state, hostPath: {path: /var/lib/cni, type: DirectoryOrCreate}}
      - {name: agent-state, hostPath: {path: /var/lib/cni/overlay-agent, type: DirectoryOrCreate}}
      - {name: sandboxes, hostPath: {path: /run/netns, type: DirectoryOrCreate}}
      - {name: socket, hostPath: {path: /run/cnm, type: DirectoryOrCreate}}
      - {name: host-lock, hostPath: {path: /run/cnm.lock, type: FileOrCreate}}
      - {name: network-locks, hostPath: {path: /run/cnm-networks.lock, type: FileOrCreate}}
      - {name: sandbox-locks, hostPath: {path: /run/cnm-sandboxes.lock, type: FileOrCreate}}
