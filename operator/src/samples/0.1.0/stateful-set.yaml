apiVersion: apps/v1
kind: StatefulSet
metadata:
  labels:
    app.kubernetes.io/instance: office
    app.kubernetes.io/managed-by: pbx-ha
    app.kubernetes.io/name: pbx
    pbxha.dev/cluster: office
  name: office
  namespace: default
  ownerReferences:
  - apiVersion: pbxha.dev/v1alpha1
    controller: true
    kind: PbxCluster
    name: office
    uid: 11111111-2222-3333-4444-555555555555
spec:
  podManagementPolicy: Parallel
  replicas: 2
  selector:
    matchLabels:
      pbxha.dev/cluster: office
  template:
    metadata:
      annotations:
        pbxha.dev/config-hash: 9a1a89b16765e63546f562cc30be2625
      labels:
        app.kubernetes.io/instance: office
        app.kubernetes.io/managed-by: pbx-ha
        app.kubernetes.io/name: pbx
        pbxha.dev/cluster: office
    spec:
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  pbxha.dev/cluster: office
              topologyKey: kubernetes.io/hostname
            weight: 100
      automountServiceAccountToken: false
      containers:
      - command:
        - /pbx-ha/bin/pbx-guard
        - pbx
        - --socket
        - /run/pbx-ha/guard.sock
        - --grace
        - '30'
        - --
        - asterisk
        - -f
        - -C
        - /run/pbx-ha/config/current/asterisk.conf
        image: localhost/pbx-ha/asterisk:22
        imagePullPolicy: IfNotPresent
        name: asterisk
        resources:
          requests:
            cpu: 250m
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        volumeMounts:
        - mountPath: /pbx-ha/bin
          name: bin
          readOnly: true
        - mountPath: /run/pbx-ha
          name: run
        - mountPath: /run/pbx-ha/config
          name: config
        - mountPath: /run/asterisk
          name: run-asterisk
        - mountPath: /var/lib/asterisk
          name: asterisk-lib
        - mountPath: /var/log/asterisk
          name: asterisk-log
        - mountPath: /var/spool/asterisk
          name: asterisk-spool
        - mountPath: /tmp
          name: tmp
        - mountPath: /var/tmp
          name: tmp
      dnsConfig:
        options:
        - name: timeout
          value: '1'
        - name: attempts
          value: '1'
      enableServiceLinks: false
      hostAliases:
      - hostnames:
        - office-0
        - office-1
        - office-2
        - office-3
        - office-4
        ip: ::1
      initContainers:
      - command:
        - /usr/bin/pbx-guard
        - sidecar
        - --
        - /usr/bin/pbx-sidecar
        - run
        - --config
        - /etc/pbx-ha/sidecar.yaml
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.name
        - name: POD_UID
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.uid
        - name: POD_IP
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: status.podIP
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.namespace
        - name: NODE_NAME
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: spec.nodeName
        image: localhost/pbx-ha/sidecar:test
        imagePullPolicy: IfNotPresent
        lifecycle:
          postStart:
            exec:
              command:
              - /usr/bin/pbx-guard
              - install
              - /pbx-ha/bin
        livenessProbe:
          failureThreshold: 3
          httpGet:
            path: /healthz
            port: http
          periodSeconds: 10
          terminationGracePeriodSeconds: 5
          timeoutSeconds: 5
        name: sidecar
        ports:
        - containerPort: 8081
          name: http
          protocol: TCP
        - containerPort: 6940
          name: heartbeat
          protocol: UDP
        - containerPort: 6940
          name: peers
          protocol: TCP
        readinessProbe:
          failureThreshold: 1
          httpGet:
            path: /readyz
            port: http
          periodSeconds: 10
        resources:
          limits:
            memory: 408Mi
          requests:
            cpu: 250m
            memory: 32Mi
        restartPolicy: Always
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        volumeMounts:
        - mountPath: /pbx-ha/bin
          name: bin
        - mountPath: /run/pbx-ha
          name: run
        - mountPath: /run/pbx-ha/config
          name: config
        - mountPath: /run/pbx-ha/defaults
          name: defaults
          readOnly: true
        - mountPath: /etc/pbx-ha/sidecar.yaml
          name: sidecar-config
          readOnly: true
          subPath: sidecar.yaml
        - mountPath: /etc/pbx-ha/key
          name: heartbeat-key
          readOnly: true
        - mountPath: /etc/pbx-ha/last-good
          name: last-good
          readOnly: true
        - mountPath: /var/run/secrets/kubernetes.io/serviceaccount
          name: token
          readOnly: true
        - mountPath: /var/spool/asterisk
          name: asterisk-spool
        - mountPath: /var/lib/asterisk
          name: asterisk-lib
        - mountPath: /etc/pbx-ha/user/config
          name: user-config
          readOnly: true
      - command:
        - /pbx-ha/bin/pbx-guard
        - seed
        - /etc/asterisk
        - /run/pbx-ha/defaults
        - /var/lib/asterisk
        - /seed/lib
        image: localhost/pbx-ha/asterisk:22
        imagePullPolicy: IfNotPresent
        name: seed
        resources:
          limits:
            memory: 128Mi
          requests:
            cpu: 50m
            memory: 32Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        volumeMounts:
        - mountPath: /pbx-ha/bin
          name: bin
          readOnly: true
        - mountPath: /run/pbx-ha/defaults
          name: defaults
        - mountPath: /seed/lib
          name: asterisk-lib
      securityContext:
        fsGroup: 101
        runAsGroup: 101
        runAsNonRoot: true
        runAsUser: 101
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: office-sidecar
      terminationGracePeriodSeconds: 30
      volumes:
      - emptyDir: {}
        name: bin
      - emptyDir:
          medium: Memory
          sizeLimit: 32Mi
        name: run
      - emptyDir:
          medium: Memory
          sizeLimit: 120Mi
        name: config
      - emptyDir: {}
        name: defaults
      - emptyDir:
          medium: Memory
          sizeLimit: 1Mi
        name: run-asterisk
      - emptyDir: {}
        name: asterisk-lib
      - emptyDir: {}
        name: asterisk-log
      - emptyDir: {}
        name: asterisk-spool
      - emptyDir: {}
        name: tmp
      - configMap:
          name: office-sidecar
        name: sidecar-config
      - name: heartbeat-key
        secret:
          secretName: office-heartbeat
      - name: last-good
        secret:
          optional: true
          secretName: office-last-good
      - name: token
        projected:
          sources:
          - serviceAccountToken:
              expirationSeconds: 3607
              path: token
          - configMap:
              items:
              - key: ca.crt
                path: ca.crt
              name: kube-root-ca.crt
          - downwardAPI:
              items:
              - fieldRef:
                  apiVersion: v1
                  fieldPath: metadata.namespace
                path: namespace
      - configMap:
          name: office-asterisk
        name: user-config
  updateStrategy:
    type: OnDelete
