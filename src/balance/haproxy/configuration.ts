/**
 * The configuration of HAProxy: one backend with a number of slots that nodes
 * take and leave at run time, and, where the program is started here, all that
 * stands around it.
 */
import { addressOf } from '../../std/net/address.ts'
import { type Endpoint, headBytes, type Shape, type Target } from '../contract.ts'

/** Nodes that a backend can hold at once. */
const slotsMax = 64

/** Begins the name of the server that is tried when the checks of all nodes fail: `last3` leads where `n3` does. */
export const lastPrefix = 'last'

/** An address where nothing is: of slots that no node has. */
const nowhere = '127.0.0.1:1'

/**
 * A whole file. `socket` is where it is followed through.
 *
 * A command has one effect whatever happens, since its id is known to all nodes
 * of a home. So a request that a node did not answer goes to another one: also
 * when it was sent already, and when HAProxy itself ends the connection to a
 * node whose checks fail.
 */
export function configuration(shape: Shape, place: Endpoint, socket: string, targets: readonly Target[]): string {
  const { name, algorithm } = shape
  const taken = targets.slice(0, slotsMax)
  const free = taken.length + 1
  const line = ({ check, weight, ...node }: Target): string =>
    `${addressOf(node)} weight ${weight}${check === undefined ? '' : ` addr ${check.host} port ${check.port}`}`
  const slots = (prefix: string, more: string): string =>
    taken.map((target, index) => `  server ${prefix}${index + 1} ${line(target)}${more}\n`).join('') +
    (free > slotsMax ? '' : `  server-template ${prefix} ${free}-${slotsMax} ${nowhere} disabled${more}\n`)
  return `global
  stats socket ${socket} mode 600 level admin
  # A second program on the port is refused, and does not take half of the requests.
  noreuseport
  hard-stop-after 30s
  # Header fields as large and as many as the nodes take.
  tune.bufsize ${headBytes(shape)}
  tune.http.maxhdr 1024
${process.getuid?.() === 0 ? '  uid 65534\n  gid 65534\n' : ''}
frontend ${name}
  mode http
  bind ${addressOf(place)}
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
${balanceOf(algorithm)}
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
${slots(lastPrefix, ' no-check backup')}`
}

function balanceOf(algorithm: Shape['algorithm']): string {
  if (algorithm === 'least-connections') return '  balance leastconn'
  if (algorithm === 'round-robin') return '  balance roundrobin'
  // A node that has much more than its share passes requests on to the next one.
  return `  balance hdr(${algorithm.slice('hash:'.length)})\n  hash-type consistent\n  hash-balance-factor 150`
}
