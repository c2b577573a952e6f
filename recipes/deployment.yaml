# One of three pods runs the scheduler, and the others stand by. All of them pass their probes.
#   kubectl create secret generic redsync --from-literal=nodes=redis://HOST
# A standby is ready, but does not listen. So put no Service in front; `redsync leader scheduler` names the leader.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: scheduler
spec:
  replicas: 3
  selector:
    matchLabels: { app: scheduler }
  template:
    metadata:
      labels: { app: scheduler }
    spec:
      containers:
        - name: scheduler
          # Your image, with `sh`, `grep` and `timeout` for the probes. Add redsync to it with this line, as the
          # Dockerfile beside this file does:
          #   COPY --from=redsync:0.5.0 /usr/local/bin/redsync /usr/local/bin/
          image: scheduler:1
          command: ["redsync", "lead", "--signal-command-only", "--owner", "$(POD)", "scheduler", "--"]
          args: ["sleep", "86400"]
          env:
            - name: POD
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: REDSYNC_NODES
              valueFrom:
                secretKeyRef: { name: redsync, key: nodes }
          # Ready: this pod leads, or waits in the queue. So a rollout stops at a pod that could not take over.
          readinessProbe:
            exec:
              command: ["sh", "-c", 'redsync status --json scheduler | grep -qF "\"$POD\""']
            timeoutSeconds: 5
          # Only the leader has a program to check. Put your check in place of `test -e healthy`, and allow it
          # the time to start. While the servers are down, no pod leads, and none is restarted.
          # `timeout` keeps a silent name server from failing the probe of a healthy leader.
          livenessProbe:
            exec:
              command: ["sh", "-c", '[ "$(timeout 4 redsync leader scheduler)" != "$POD" ] || test -e healthy']
            timeoutSeconds: 5
            failureThreshold: 6
