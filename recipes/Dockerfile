# The image for cronjob.yaml or deployment.yaml: your own image, with `redsync` added to it.
# First build redsync's image, in the root of its repository:
#   docker build --tag redsync:0.5.0 .

# Replace this line with the lines that build your image.
FROM debian:stable-slim

COPY --from=redsync:0.5.0 /usr/local/bin/redsync /usr/local/bin/
# Only for rediss:// URLs, and only if your image has no CA certificates.
COPY --from=redsync:0.5.0 /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
