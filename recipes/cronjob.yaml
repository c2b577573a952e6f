# Kubernetes may start two pods for the same scheduled time, and each cluster starts its own pod.
# redsync lets only one of them make the report. First store the server's URL in a secret:
#   kubectl create secret generic redsync --from-literal=nodes=redis://HOST
apiVersion: batch/v1
kind: CronJob
metadata:
  name: report
spec:
  schedule: "0 * * * *"
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      template:
        spec:
          restartPolicy: Never
          containers:
            - name: report
              # Your image. Add redsync to it with this line, as the Dockerfile beside this file does:
              #   COPY --from=redsync:0.5.0 /usr/local/bin/redsync /usr/local/bin/
              image: report:1
              command: ["redsync", "once", "--schedule", "TZ=UTC 0 * * * *", "--wait", "55m", "--max-hold", "50m", "report", "--"]
              args: ["echo", "makes the report"]
              env:
                - name: REDSYNC_NODES
                  valueFrom:
                    secretKeyRef: { name: redsync, key: nodes }
