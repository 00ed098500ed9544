/**
 * The HTTP transport between the load generator and the nodes. It provides the client with a `fetch` that minimizes the
 * work per request, by using keep-alive connections and undici's dispatch API.
 */
import { Pool } from 'undici'
import { dispatch } from '../../../client/undici-dispatch.ts'
import { sendRequest, type Fetch, type Reply } from '../../../client/single-request.ts'
import { RetryLoop } from '../../../client/retry-loop.ts'
import type { HeaderFields } from '../shell/flags.ts'

export interface TransportOptions {
  readonly urls: readonly string[]
  /** The number of connections to keep open to each node. */
  readonly connections: number
  /** The maximum time to wait for the response headers, and between two chunks of the body. */
  readonly requestTimeoutMs: number
  readonly headers?: HeaderFields
}

export interface Transport {
  /** Sends a request to the least busy node, and retries until the request gets a final response. */
  readonly requests: RetryLoop
  /** Sends one GET request, without retries. The nodes are used in round-robin order. */
  get(path: string): Promise<Reply>
  /** Imitates a load balancer, which skips a node that is not ready. */
  setExcluded(url: string, isExcluded: boolean): void
  /** Closes all connections immediately, which aborts the requests in flight. */
  close(): Promise<void>
}

const connectTimeoutMs = 5_000
const replyBytesMax = 256 * 1024 ** 2

interface Target {
  readonly pool: Pool
  isExcluded: boolean
}

/** Imitates a refused connection, so that the client immediately tries another node. */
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
    // A load test must keep up its load, so refused requests are retried no matter how many there are.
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

function originOf(url: string): string {
  const path = url.indexOf('/', 'https://'.length)
  return path === -1 ? url : url.slice(0, path)
}
