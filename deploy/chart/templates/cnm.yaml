{{- $image := printf "%s:%v" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) -}}
{{- $mountsSandboxes := ne .Values.directories.sandboxes "/run/netns" -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: cnm
  namespace: {{ .Release.Namespace }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: cnm
  namespace: {{ .Release.Namespace }}
rules:
- {apiGroups: [""], resources: [events], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: cnm
  namespace: {{ .Release.Namespace }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: cnm}
subjects:
- kind: ServiceAccount
  name: cnm
  namespace: {{ .Release.Namespace }}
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
  namespace: {{ .Release.Namespace }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: cnm
  namespace: {{ .Release.Namespace }}
spec:
  updateStrategy:
    rollingUpdate: {maxUnavailable: 10%}
  selector:
    matchLabels: {app.kubernetes.io/name: cnm}
  template:
    metadata:
      labels: {app.kubernetes.io/name: cnm}
      {{- if .Values.metrics.scrape }}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: {{ quote .Values.metrics.port }} }
      {{- end }}
    spec:
      hostNetwork: true
      dnsPolicy: Default
      nodeSelector: {{ .Values.nodeSelector | default (dict "kubernetes.io/os" "linux") | toJson }}
      priorityClassName: system-node-critical
      serviceAccountName: cnm
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
      {{- range . }}
      - name: {{ . }}
      {{- end }}
      {{- end }}
      tolerations: {{ hasKey .Values "tolerations" | ternary .Values.tolerations (list (dict "operator" "Exists")) | toJson }}
      securityContext:
        seccompProfile: {type: RuntimeDefault}
        seLinuxOptions: {type: spc_t} # for the directories of the node

      initContainers:
      - name: install
        image: {{ $image }}
        {{- with .Values.image.pullPolicy }}
        imagePullPolicy: {{ . }}
        {{- end }}
        args: [install, /opt/cni/bin]
        env:
        # The keys of /etc/cni/cnm-firewall.json for all nodes, as JSON. A node's own file overrides them.
        - {name: FIREWALL, value: {{ .Values.firewall | default dict | toJson | quote }}}
        resources: {{ toJson .Values.resources }}
        securityContext:
          readOnlyRootFilesystem: true
          allowPrivilegeEscalation: false
          # DAC_OVERRIDE: the directory may belong to another user. NET_ADMIN reads the firewall before an upgrade.
          capabilities: {drop: [ALL], add: [DAC_OVERRIDE, NET_ADMIN]}
        volumeMounts:
        - {name: plugins, mountPath: /opt/cni/bin}
        - {name: settings, mountPath: /etc/cni, readOnly: {{ eq .Values.directories.networks "/etc/cni/net.d" }}}
        - {name: networks, mountPath: /etc/cni/net.d, readOnly: true}
        - {name: socket, mountPath: /run/cnm}

      containers:
      - name: agent
        image: {{ $image }}
        {{- with .Values.image.pullPolicy }}
        imagePullPolicy: {{ . }}
        {{- end }}
        args: [run]
        env:
        # vxlan, direct or wireguard. Empty: vxlan, but a cluster keeps WireGuard.
        - {name: MODE, value: {{ quote .Values.mode }}}
        # true or false. Empty: a new cluster enforces NetworkPolicies, and an upgraded cluster keeps its behaviour.
        - {name: NETWORK_POLICY, value: "{{ .Values.networkPolicy }}"}
        # The interface between the nodes, by name or by subnet; several with commas. Empty: the one with kubelet's address.
        - {name: INTERFACE, value: {{ join "," .Values.interface | quote }}}
        # The MTU of the pods. Empty: the node's MTU minus the headers of the tunnel.
        - {name: MTU, value: {{ .Values.mtu | default "" | quote }}}
        # The subnets to which pods' packets are not masqueraded, with commas between them.
        - {name: NO_MASQUERADE, value: {{ join "," .Values.noMasquerade | quote }}}
        # The UDP ports of the tunnels. Empty: 4789 and 4796.
        - {name: VXLAN_PORT, value: {{ (.Values.ports).vxlan | default "" | quote }}}
        - {name: WIREGUARD_PORT, value: {{ (.Values.ports).wireguard | default "" | quote }}}
        {{- with .Values.api.host }}
        - {name: KUBERNETES_SERVICE_HOST, value: {{ quote . }}}
        - {name: KUBERNETES_SERVICE_PORT, value: {{ quote $.Values.api.port }}}
        {{- end }}
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
        - {name: METRICS_ADDRESS, value: "{{ ternary "[::]" "127.0.0.1" .Values.metrics.scrape }}:{{ .Values.metrics.port }}"}
        {{- if .Values.metrics.scrape }}
        ports:
        - {name: metrics, containerPort: {{ .Values.metrics.port }}}
        {{- end }}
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
        resources: {{ toJson .Values.resources }}
        securityContext:
          readOnlyRootFilesystem: true
          # NET_RAW pings other nodes. SYS_ADMIN enters the sandboxes of pods, to repair them and to change their MTU.
          capabilities: {drop: [ALL], add: [DAC_OVERRIDE, NET_ADMIN, NET_RAW, SYS_ADMIN{{ if not $mountsSandboxes }}, SYS_CHROOT, SYS_PTRACE{{ end }}]}
          appArmorProfile: {type: Unconfined} # the default profile forbids to mount
        volumeMounts:
        - {name: pod, mountPath: /run}
        - {name: socket, mountPath: /run/cnm}
        - {name: host-lock, mountPath: /run/cnm.lock}
        - {name: network-locks, mountPath: /run/cnm-networks.lock}
        - {name: sandbox-locks, mountPath: /run/cnm-sandboxes.lock}
        {{- if $mountsSandboxes }}
        - {name: sandboxes, mountPath: {{ .Values.directories.sandboxes }}, mountPropagation: HostToContainer}
        {{- else }}
        - {name: node-init, mountPath: /node-init, readOnly: true}
        {{- end }}
        - {name: plugins, mountPath: /opt/cni/bin, readOnly: true}
        {{- /* With another directory of networks, the runtime may have to create the mount point net.d. */}}
        - {name: settings, mountPath: /etc/cni, readOnly: {{ eq .Values.directories.networks "/etc/cni/net.d" }}}
        - {name: networks, mountPath: /etc/cni/net.d}
        - {name: state, mountPath: /var/lib/cni}
        - {name: stamp, mountPath: /var/lib/kubelet/cnm}

      volumes:
      - {name: pod, emptyDir: {medium: Memory}}
      - {name: plugins, hostPath: {path: {{ .Values.directories.plugins }}, type: DirectoryOrCreate}}
      - {name: settings, hostPath: {path: /etc/cni, type: DirectoryOrCreate}}
      - {name: networks, hostPath: {path: {{ .Values.directories.networks }}, type: DirectoryOrCreate}}
      - {name: state, hostPath: {path: /var/lib/cni, type: DirectoryOrCreate}}
      {{- if $mountsSandboxes }}
      - {name: sandboxes, hostPath: {path: {{ .Values.directories.sandboxes }}, type: DirectoryOrCreate}}
      {{- else }}
      # With SYS_PTRACE, /proc/1/root shows the sandboxes of new pods, also on a node without shared mounts.
      # With SYS_CHROOT, cnm reads the container runtime's plugin directory there.
      - {name: node-init, hostPath: {path: /proc/1}}
      {{- end }}
      # `kubeadm reset` deletes this directory. That keeps new pods from getting addresses of the old podCIDR.
      - {name: stamp, hostPath: {path: /var/lib/kubelet/cnm, type: DirectoryOrCreate}}
      - {name: socket, hostPath: {path: /run/cnm, type: DirectoryOrCreate}}
      - {name: host-lock, hostPath: {path: /run/cnm.lock, type: FileOrCreate}}
      - {name: network-locks, hostPath: {path: /run/cnm-networks.lock, type: FileOrCreate}}
      - {name: sandbox-locks, hostPath: {path: /run/cnm-sandboxes.lock, type: FileOrCreate}}
