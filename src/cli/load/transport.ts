/** The client's way to the nodes, on a `fetch` with the least work per request: kept connections, and undici's dispatch. */
import { Pool } from 'undici'
import { dispatch } from '../../client/undici-dispatch.ts'
import { sendRequest, type Fetch, type Reply } from '../../client/single-request.ts'
import { RetryLoop } from '../../client/retry-loop.ts'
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
  readonly requests: RetryLoop
  /** Asks one node once, each in its turn. */
  get(path: string): Promise<Reply>
  /** Sends nothing new to a node, as a balancer does while the node is not ready. */
  setExcluded(url: string, isExcluded: boolean): void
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
  isExcluded: boolean
}

/** Looks to the client like a server that is not there, and has it ask another one at once. */
const excludedError = Object.assign(new Error('it is left out'), { code: 'ECONNREFUSED' })

export function createTransport({ urls, connections, requestTimeoutMs, headers: fixedHeaders = {} }: TransportOptions): Transport {
  const open = (url: string): Target => ({
    pool: new Pool(new URL(url).origin, {
      connections,
      pipelining: 1,
      keepAliveTimeout: 60_000,
      headersTimeout: requestTimeoutMs,
      bodyTimeout: requestTimeoutMs,
      connect: { timeout: connectTimeoutMs },
    }),
    isExcluded: false,
  })
  const targets = new Map(urls.map((url) => [originOf(url), open(url)]))
  const targetOf = (url: string): Target => targets.get(originOf(url)) as Target
  const fetch: Fetch = (url, { method, headers, body }) => {
    const { pool, isExcluded } = targetOf(url)
    if (isExcluded) return Promise.reject(excludedError)
    const origin = originOf(url)
    return dispatch(
      pool,
      { origin, method, path: url.slice(origin.length), headers: { ...headers, ...fixedHeaders }, body },
      null,
      replyBytesMax,
    )
  }
  let getCount = 0
  return {
    // A load is there to be a load: what is refused comes again, however much it is.
    requests: new RetryLoop({ urls, fetch, retryShare: Number.POSITIVE_INFINITY }),
    get(path) {
      const url = urls[getCount++ % urls.length] as string
      return sendRequest(fetch, url, { method: 'GET', path, headers: {}, body: null }, null)
    },
    setExcluded(url, isExcluded) {
      targetOf(url).isExcluded = isExcluded
    },
    close: async () => void (await Promise.all([...targets.values()].map(({ pool }) => pool.destroy()))),
  }
}

/** The part of a url before its path. */
function originOf(url: string): string {
  const path = url.indexOf('/', 'https://'.length)
  return path === -1 ? url : url.slice(0, path)
}
