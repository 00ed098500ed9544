/**
 * The configuration of HAProxy: one backend with a number of slots that nodes
 * take and leave at run time, and, where the program is started here, all that
 * stands around it.
 */
import { formatAddress } from '../../std/net/address.ts'
import { type Endpoint, headerBufferBytes, type BalancerSettings, type Target } from '../contract.ts'

/** Nodes that a backend can hold at once. */
const slotsMax = 64

/** Begins the name of the server that is tried when the checks of all nodes fail: `last3` leads where `n3` does. */
export const backupPrefix = 'last'

/** An address where nothing is: of slots that no node has. */
const unusedAddress = '127.0.0.1:1'

/**
 * A whole file. `socket` is where it is followed through.
 *
 * A command has one effect whatever happens, since its id is known to all nodes
 * of a home. So a request that a node did not answer goes to another one: also
 * when it was sent already, and when HAProxy itself ends the connection to a
 * node whose checks fail.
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
  # A second program on the port is refused, and does not take half of the requests.
  noreuseport
  hard-stop-after 30s
  # Header fields as large and as many as the nodes take.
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
  # Longer than the second after which a node says that it cannot tell.
  timeout check 1500ms
${balanceDirectives(algorithm)}
  http-reuse always
  # Who is calling, for the nodes.
  option forwardfor
  # A request without an answer goes to another node. An id is applied once, whichever node it comes to.
  option redispatch 1
  retries 3
  retry-on conn-failure empty-response
  option httpchk GET /readyz
  # A node that wants no more requests finishes those that it has. Only from one that does not answer they are taken away.
  http-check expect status 200 error-status L7OKC
  default-server check inter 1s fastinter 250ms fall 2 rise 1 on-marked-down shutdown-sessions
  # The nodes, and places for those that join.
${slots('n', '')}  # The same ones again, for when all checks fail: a node that is only slow still answers.
  option allbackups
${slots(backupPrefix, ' no-check backup')}`
}

function balanceDirectives(algorithm: BalancerSettings['algorithm']): string {
  if (algorithm === 'least-connections') return '  balance leastconn'
  if (algorithm === 'round-robin') return '  balance roundrobin'
  // A node that has much more than its share passes requests on to the next one.
  return `  balance hdr(${algorithm.slice('hash:'.length)})\n  hash-type consistent\n  hash-balance-factor 150`
}
