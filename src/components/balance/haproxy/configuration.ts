/**
 * Generates the HAProxy configuration. It has one backend for the watchers of live queries, and one for all other
 * requests. Each backend has a fixed number of server entries, called slots, to which nodes are assigned at run time.
 * The other sections are needed when Headrace starts HAProxy itself.
 */
import { formatAddress } from '../../../std/net/address.ts'
import { listenBacklog } from '../../../std/os/socket-limits.ts'
import { type Endpoint, headerBufferBytes, type BalancerSettings, type Target } from '../contract.ts'
import { openFilesLimit, quotedRetryStream, watchersMaxFor, watchersName } from '../watchers.ts'

const slotsMax = 64

/**
 * The name prefix of the backup servers, which HAProxy uses when the health checks of all nodes fail. For example,
 * `last3` has the same address as `n3`.
 */
export const backupPrefix = 'last'

/** The address of the slots without a node. Nothing listens on it. */
const unusedAddress = '127.0.0.1:1'

/**
 * `socket` is the path of the runtime socket.
 *
 * A resent command is applied only once, because all nodes that share a home know its id. HAProxy therefore retries an
 * unanswered request on another node. It does so even if the request was already sent, or if HAProxy itself closed the
 * connection because the node's health checks failed.
 */
export function configuration(settings: BalancerSettings, endpoint: Endpoint, socket: string, targets: readonly Target[]): string {
  const { name, algorithm } = settings
  const shared = backendDirectives(algorithm, targets)
  // HAProxy derives maxconn from the limit on open files, after it has reserved a socket for the health check of each slot.
  const sockets = openFilesLimit() - 2 * slotsMax
  const watchersMax = watchersMaxFor(sockets)
  // A caller takes two sockets.
  const nearlyFull = Math.floor((sockets / 2) * 0.8)
  const stream = 'content-type text/event-stream hdr cache-control no-store string'
  const errors = [502, 503, 504].map((status) => `  http-error status ${status} ${stream} ${quotedRetryStream('not-ready')}\n`)
  return `global
  stats socket ${socket} mode 600 level admin
  # A second process cannot bind this port, so it cannot take half of the requests.
  noreuseport
  hard-stop-after 30s
  # Accept headers as large and as numerous as the nodes accept.
  tune.bufsize ${headerBufferBytes(settings)}
  tune.http.maxhdr 1024
${process.getuid?.() === 0 ? '  uid 65534\n  gid 65534\n' : ''}
frontend ${name}
  mode http
  bind ${formatAddress(endpoint)}
  backlog ${listenBacklog}
  # Callers beyond maxconn wait in the backlog, so idle connections must make room. Keep this number at 80% of maxconn.
  http-after-response set-header connection close if { fe_conn gt ${nearlyFull} }
  timeout client 130s
  timeout http-request 30s
  timeout http-keep-alive 60s
  use_backend ${watchersName(name)} if METH_GET { path_sub /queries/ } { req.hdr(accept) -i -m sub text/event-stream }
  default_backend ${name}

backend ${name}
  # Longer than the 1 s that a node waits for its own status before it responds to /readyz.
  timeout check 1500ms
${shared}
# The streams of live queries. They stay open, so they are counted and limited separately.
backend ${watchersName(name)}
  # A node that is only busy must keep its streams, because their reconnections would add to its load.
  timeout check 5s
  # A watcher that waits to reconnect must not keep a connection.
  http-after-response set-header connection close
  # Leave connections for commands. Keep this number at about two thirds of maxconn.
  acl full be_conn gt ${watchersMax}
  # EventSource gives up after any status but 200, so send HAProxy's own errors as streams.
  http-request deny status 503 ${stream} ${quotedRetryStream('streams-full')} if full
${errors.join('')}  http-after-response set-status 200 if { status 502:504 } { res.hdr(content-type) -m str text/event-stream }
${shared}`
}

function backendDirectives(algorithm: BalancerSettings['algorithm'], targets: readonly Target[]): string {
  const assigned = targets.slice(0, slotsMax)
  const firstFreeSlot = assigned.length + 1
  const line = ({ check, weight, ...node }: Target): string =>
    `${formatAddress(node)} weight ${weight}${check === undefined ? '' : ` addr ${check.host} port ${check.port}`}`
  const slots = (prefix: string, suffix: string): string =>
    assigned.map((target, index) => `  server ${prefix}${index + 1} ${line(target)}${suffix}\n`).join('') +
    (firstFreeSlot > slotsMax ? '' : `  server-template ${prefix} ${firstFreeSlot}-${slotsMax} ${unusedAddress} disabled${suffix}\n`)
  return `  mode http
  # A crowd may overflow a node's listen backlog, and TCP then needs seconds to connect.
  timeout connect 5s
  timeout server 130s
${balanceDirectives(algorithm)}
  http-reuse always
  # Pass the client address to the nodes.
  option forwardfor
  # Retry on another node if there is no response. A command id is applied only once, whichever node receives it.
  option redispatch 1
  retries 3
  retry-on conn-failure empty-response
  option httpchk GET /readyz
  # A node that is not ready finishes its in-flight requests. Connections are closed only if the node does not respond.
  http-check expect status 200 error-status L7OKC
  default-server check inter 1s fastinter 250ms fall 3 rise 1 on-marked-down shutdown-sessions
  # The nodes, and spare slots for nodes that join later.
${slots('n', '')}  # The same nodes as backups, used if all health checks fail. A node that is only slow can still respond.
  option allbackups
${slots(backupPrefix, ' no-check backup')}`
}

function balanceDirectives(algorithm: BalancerSettings['algorithm']): string {
  if (algorithm === 'least-connections') return '  balance leastconn'
  if (algorithm === 'round-robin') return '  balance roundrobin'
  // `hash-balance-factor` redirects requests to the next node when a node has much more than its share of the load.
  return `  balance hdr(${algorithm.slice('hash:'.length)})\n  hash-type consistent\n  hash-balance-factor 150`
}
