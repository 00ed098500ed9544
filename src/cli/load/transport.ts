/** The client's way to the nodes, on a `fetch` with the least work per request: kept connections, and undici's dispatch. */
import { Pool } from 'undici'
import { dispatch } from '../../client/undici-dispatch.ts'
import { exchange, type Fetch, type Reply } from '../../client/single-request.ts'
import { Requests } from '../../client/retry-loop.ts'
import type { HeaderFields } from '../shell/flags.ts'

export interface TransportOptions {
  readonly urls: readonly string[]
  /** Connections to each node that are kept open. */
  readonly connections: number
  /** Longest wait for the head of a reply, and between two pieces of it, in milliseconds. */
  readonly requestTimeoutMs: number
  /** Sent with each request. */
  readonly headers?: HeaderFields
}

export interface Transport {
  /** Sends a request until it is answered, to whichever node has the least to do. */
  readonly requests: Requests
  /** Asks one node once, each in its turn. */
  look(path: string): Promise<Reply>
  /** Sends nothing new to a node, as a balancer does while the node is not ready. */
  leaveOut(url: string, out: boolean): void
  /** Breaks every connection. */
  close(): Promise<void>
}

/** Longest time to open a connection, in milliseconds. */
const connectTimeoutMs = 5_000
/** Most bytes of one reply that are taken. */
const replyBytesMax = 256 * 1024 ** 2

/** A server that requests go to. */
interface Target {
  readonly pool: Pool
  out: boolean
}

/** Looks to the client like a server that is not there, and has it ask another one at once. */
const leftOut = Object.assign(new Error('it is left out'), { code: 'ECONNREFUSED' })

export function createTransport({ urls, connections, requestTimeoutMs, headers: fixed = {} }: TransportOptions): Transport {
  const open = (url: string): Target => ({
    pool: new Pool(new URL(url).origin, {
      connections,
      pipelining: 1,
      keepAliveTimeout: 60_000,
      headersTimeout: requestTimeoutMs,
      bodyTimeout: requestTimeoutMs,
      connect: { timeout: connectTimeoutMs },
    }),
    out: false,
  })
  const targets = new Map(urls.map((url) => [serverIn(url), open(url)]))
  const targetOf = (url: string): Target => targets.get(serverIn(url)) as Target
  const fetch: Fetch = (url, { method, headers, body }) => {
    const { pool, out } = targetOf(url)
    if (out) return Promise.reject(leftOut)
    const origin = serverIn(url)
    return dispatch(pool, { origin, method, path: url.slice(origin.length), headers: { ...headers, ...fixed }, body }, null, replyBytesMax)
  }
  let looks = 0
  return {
    // A load is there to be a load: what is refused comes again, however much it is.
    requests: new Requests({ urls, fetch, retryShare: Number.POSITIVE_INFINITY }),
    look(path) {
      const url = urls[looks++ % urls.length] as string
      return exchange(fetch, url, { method: 'GET', path, headers: {}, body: null }, null)
    },
    leaveOut(url, out) {
      targetOf(url).out = out
    },
    close: async () => void (await Promise.all([...targets.values()].map(({ pool }) => pool.destroy()))),
  }
}

/** The part of a url before its path. */
function serverIn(url: string): string {
  const path = url.indexOf('/', 'https://'.length)
  return path === -1 ? url : url.slice(0, path)
}
