/**
 * Generates the nginx configuration. The upstreams are in a separate file, which is rewritten when the nodes change. The
 * rest of the configuration is needed when Headrace starts nginx itself.
 */
import { formatAddress } from '../../../std/net/address.ts'
import { listenBacklog } from '../../../std/os/socket-limits.ts'
import { type Endpoint, headerBufferBytes, type BalancerSettings, type Target } from '../contract.ts'
import { openFilesLimit, quotedRetryStream, watchersMaxFor, watchersName } from '../watchers.ts'

/** Each worker allocates about 400 bytes per possible connection when it starts. */
const workerConnectionsMax = 32_768

const workerConnections = (): number => Math.min(openFilesLimit(), workerConnectionsMax)

/** Returns the contents of the upstream file, which nginx includes in its `http { … }` section. */
export function upstream({ name, algorithm }: BalancerSettings, targets: readonly Target[]): string {
  const header = algorithm.startsWith('hash:') ? algorithm.slice('hash:'.length) : null
  // Use the request id as the hash key if the header is missing. Otherwise all requests without the header would go to the same node.
  const key =
    header === null
      ? ''
      : `map $http_${header.toLowerCase().replaceAll('-', '_')} $${name}_key {\n  default $http_${header.toLowerCase().replaceAll('-', '_')};\n  "" $request_id;\n}\n\n`
  const method = header === null ? (algorithm === 'least-connections' ? '  least_conn;\n' : '') : `  hash $${name}_key consistent;\n`
  const servers = targets.map((target) => `  server ${formatAddress(target)} weight=${target.weight} max_fails=1 fail_timeout=1s;\n`)
  // A batch completes thousands of requests at once. Closing their connections would use up the local ports.
  const idleMax = Math.floor(workerConnections() / 6)
  const block = (upstreamName: string): string => `upstream ${upstreamName} {
  zone ${upstreamName} 256k;
${method}${servers.join('') || '  server 127.0.0.1:1 down;\n'}  keepalive ${idleMax};
}
`
  return `# Written by headrace balance, which rewrites this file when the nodes change.
${key}${block(name)}${block(watchersName(name))}`
}

/** The marker file exists while nginx is about to reload. */
export const reloadMarkerPath = (include: string): string => `${include}.loading`

/**
 * Returns the `server` block of the nginx configuration, and the zone in which it counts watchers.
 *
 * A resent command is applied only once, because all nodes that share a home know its id. nginx may therefore retry an
 * unanswered request on another node, even if the request was already sent.
 *
 * When nginx reloads its configuration, it closes idle connections, although a client may be just starting to send on
 * such a connection. So for a short time before a reload, every response has `Connection: close`, and clients open new
 * connections. If `include` is null, there are no automatic reloads, and this handling is omitted.
 */
export function server(settings: BalancerSettings, endpoint: Endpoint, include: string | null): string {
  const { name } = settings
  const reloadCheck =
    include === null
      ? ''
      : `    # Shortly before a reload, close each connection after its response, so that the reload does not close it unexpectedly.
    open_file_cache off;
    error_page 418 = @last;
    if (-f ${reloadMarkerPath(include)}) { return 418; }
`
  const closingLocation = `  location @last {
    keepalive_timeout 0;
    proxy_pass http://${name};
  }
`
  return `limit_conn_zone $pid zone=${watchersName(name)}-count:256k;
server {
  listen ${formatAddress(endpoint)} backlog=${listenBacklog};
  client_max_body_size 0;
  # Accept headers as large as the nodes accept, and with any name.
  large_client_header_buffers 2 ${headerBufferBytes(settings) / 1024}k;
  ignore_invalid_headers off;
  proxy_buffer_size 16k;
  proxy_buffers 4 16k;
  # These sizes must match the buffers above, so they are not inherited from the enclosing block.
  proxy_busy_buffers_size 32k;
  proxy_temp_file_write_size 32k;
  proxy_max_temp_file_size 0;
  proxy_http_version 1.1;
  proxy_set_header Connection "";
  proxy_set_header Host $http_host;
  # Pass the client address to the nodes.
  proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
  proxy_buffering off;
  # A crowd may overflow a node's listen backlog, and TCP then needs seconds to connect.
  proxy_connect_timeout 10s;
  proxy_read_timeout 75s;
  # Retry on another node if there is no response. A command id is applied only once, whichever node receives it.
  proxy_next_upstream error timeout non_idempotent;
  location / {
    recursive_error_pages on;
    error_page 419 = @watchers;
    set $headrace_request "$request_method $uri $http_accept";
    if ($headrace_request ~* "^GET (?>[^ ]*/queries/).*text/event-stream") { return 419; }
${reloadCheck}    proxy_pass http://${name};
  }
${include === null ? '' : closingLocation}${watcherLocations(name)}}
`
}

function watcherLocations(name: string): string {
  const refusals = (['streams-full', 'not-ready'] as const).map(
    (code) => `  location @${code} {
    keepalive_timeout 0;
    types {}
    default_type text/event-stream;
    expires -1;
    return 200 ${quotedRetryStream(code)};
  }
`,
  )
  return `  # The streams of live queries. They stay open, so they are counted and limited separately.
  location @watchers {
    keepalive_timeout 0;
    # Leave connections for commands in each worker. Keep this number at a third of worker_connections.
    limit_conn ${watchersName(name)}-count ${watchersMaxFor(workerConnections())};
    limit_conn_status 429;
    # EventSource gives up after any status but 200, so send nginx's own errors as streams.
    error_page 429 = @streams-full;
    error_page 502 504 = @not-ready;
    proxy_pass http://${watchersName(name)};
  }
${refusals.join('')}`
}

/** All files that nginx writes are placed in `folder`. */
export function configuration(settings: BalancerSettings, endpoint: Endpoint, include: string, folder: string): string {
  const temporary = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map((kind) => `  ${kind}_temp_path ${folder}/${kind};\n`)
  return `daemon off;
worker_processes auto;
worker_shutdown_timeout 130s;
pid ${folder}/nginx.pid;
error_log stderr warn;
events {
  worker_connections ${workerConnections()};
}
http {
  access_log off;
${temporary.join('')}  include ${include};
${server(settings, endpoint, include).replace(/^(?=.)/gm, '  ')}}
`
}
