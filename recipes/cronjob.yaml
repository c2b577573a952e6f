# Kubernetes may start two pods for one time, and each cluster starts its own. One of them makes the report.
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
              # Your image, with the static `redsync` on its path.
              image: report:1
              command: ["redsync", "once", "--schedule", "TZ=UTC 0 * * * *", "--wait", "55m", "--max-hold", "50m", "report", "--"]
              args: ["echo", "makes the report"]
              env:
                - name: REDSYNC_NODES
                  valueFrom:
                    secretKeyRef: { name: redsync, key: nodes }
