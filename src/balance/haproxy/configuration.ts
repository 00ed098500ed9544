/**
 * Generates the HAProxy configuration. It has one backend with a fixed number of server entries, called slots, to which
 * nodes are assigned at run time. It also has the other sections that are needed when Headrace starts HAProxy itself.
 */
import { formatAddress } from '../../std/net/address.ts'
import { type Endpoint, headerBufferBytes, type BalancerSettings, type Target } from '../contract.ts'

/** The maximum number of nodes in the HAProxy backend at one time. */
const slotsMax = 64

/**
 * The name prefix of the backup servers, which HAProxy uses when the health checks of all nodes fail. For example,
 * `last3` has the same address as `n3`.
 */
export const backupPrefix = 'last'

/** The placeholder address of the HAProxy server entries to which no node is assigned. Nothing listens on this address. */
const unusedAddress = '127.0.0.1:1'

/**
 * Returns a complete HAProxy configuration file. `socket` is the path of the runtime socket through which the nodes are
 * updated.
 *
 * A resent command is applied only once, because all nodes that share a home know its id. HAProxy therefore retries an
 * unanswered request on another node. It does so even if the request was already sent, or if HAProxy itself closed the
 * connection because the node's health checks failed.
 */
export function configuration(settings: BalancerSettings, endpoint: Endpoint, socket: string, targets: readonly Target[]): string {
  const { name, algorithm } = settings
  const assigned = targets.slice(0, slotsMax)
  const firstFreeSlot = assigned.length + 1
  const line = ({ check, weight, ...node }: Target): string =>
    `${formatAddress(node)} weight ${weight}${check === undefined ? '' : ` addr ${check.host} port ${check.port}`}`
  const slots = (prefix: string, suffix: string): string =>
    assigned.map((target, index) => `  server ${prefix}${index + 1} ${line(target)}${suffix}\n`).join('') +
    (firstFreeSlot > slotsMax ? '' : `  server-template ${prefix} ${firstFreeSlot}-${slotsMax} ${unusedAddress} disabled${suffix}\n`)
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
  timeout client 130s
  timeout http-request 30s
  timeout http-keep-alive 60s
  default_backend ${name}

backend ${name}
  mode http
  timeout connect 1s
  timeout server 130s
  # Longer than the 1 s that a node waits for its own status before it responds to /readyz.
  timeout check 1500ms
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
  default-server check inter 1s fastinter 250ms fall 2 rise 1 on-marked-down shutdown-sessions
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
