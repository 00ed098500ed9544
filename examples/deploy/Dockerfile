# An app of Headrace, with package.json, package-lock.json and app.ts beside this
# file and its .dockerignore.
FROM node:22-slim
ENV NODE_ENV=production
WORKDIR /app
# With the packed file of Headrace, where the app depends on one.
COPY package.json package-lock.json *.tgz ./
RUN npm ci
COPY . .
# Where SQLite databases live. With PostgreSQL as home nothing is kept here.
RUN mkdir -p data && chown node data && chmod 700 data
USER node
# From outside, and with time for balancers to notice a node that leaves.
ENV HEADRACE_HOST=0.0.0.0 HEADRACE_DRAIN_DELAY_MS=10000
EXPOSE 8080
# Not by npx, which would keep the signal to stop for itself.
CMD ["node_modules/.bin/headrace", "start", "app.ts", "--json"]
