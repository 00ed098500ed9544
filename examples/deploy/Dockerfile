# Builds a Headrace app. Put package.json, package-lock.json and app.ts in the same
# folder as this file and its .dockerignore.
# For a crowd of callers:  docker run --ulimit nofile=65536 --sysctl net.core.somaxconn=65535 …
FROM node:26-slim
ENV NODE_ENV=production
WORKDIR /app
# Also copy the Headrace tarball, if the app depends on one.
COPY package.json package-lock.json *.tgz ./
RUN npm ci
COPY . .
# The folder for SQLite databases. If home is PostgreSQL, nothing is stored here.
RUN mkdir -p data && chown node data && chmod 700 data
USER node
# Listen on all interfaces, and give load balancers time to notice that a node is shutting down.
ENV HEADRACE_HOST=0.0.0.0 HEADRACE_DRAIN_DELAY_MS=10000
EXPOSE 8080
# Do not use npx, which would not forward the stop signal.
CMD ["node_modules/.bin/headrace", "start", "app.ts", "--json"]
