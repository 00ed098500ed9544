/**
 * Runs two servers, one with the fast path and one without it, and records what a client observes on each server. A
 * visit is the sequence of writes that a client makes on one connection.
 *
 * The servers use a fake app that echoes everything it receives, and that responds only at the points that the visit
 * specifies. Both servers therefore see the same order of events, and a visit takes about a millisecond.
 * `all.long.test.ts` tests the fast path with a real app.
 */
import { once } from 'node:events'
import { connect, type Socket } from 'node:net'
import { setImmediate, setTimeout } from 'node:timers/promises'
import { isDeepStrictEqual } from 'node:util'
import type { ServedApp } from '../../../src/process/served-app-contract.ts'
import { type ServeOptions, serve, serveWithFastPath } from '../../../src/edge/server/serve.ts'
import type { AppDescription, Caller, CommandMessage, Link } from '../../../src/link/contract.ts'
import { HeadraceError } from '../../../src/std/errors/errors.ts'
import { afterTest } from '../../support/apps.ts'
import { memoryLog } from '../memory-log.ts'
import { commands, type Visit } from './requests.ts'

export interface Observation {
  readonly responses: string
  readonly closed: boolean
  /** The messages that the app received, and the lines that the server logged. */
  readonly inside: readonly string[]
  /** The change of each metric during the visit. This includes the gauge of bulk requests that are still open. */
  readonly counted: Readonly<Record<string, number>>
}

function respond(message: CommandMessage, caller: Caller): void {
  const { command } = message
  const body = JSON.stringify({ message, more: command === 'order.long' ? 'ä'.repeat(9_000) : '' })
  const rateLimit = { policy: 'order/key', commands: 1, seconds: 1 }
  if (command === 'order.limited') caller.refused(new HeadraceError('rate-limited', undefined, { details: { of: 'key', rateLimit } }))
  else if (command === 'order.stop') caller.refused(new HeadraceError('stopping'))
  else if (command === 'order.defect') caller.refused(new HeadraceError('internal'))
  else caller.settled({ status: command === 'order.fail' ? 'failed' : 'committed', body })
}

class TestServer {
  /** The number of requests that the HTTP server of Node.js has parsed, as opposed to the fast path. */
  readByNode = 0
  #port = 0
  /** The server-side socket of the most recent connection. */
  #accepted: Socket | undefined
  #figures = async (): Promise<string> => '[]'
  readonly #memory = memoryLog()
  readonly #received: string[] = []
  readonly #held: (() => void)[] = []

  async open(open: typeof serve, options: ServeOptions, identifies: boolean): Promise<this> {
    const nothing = async (): Promise<void> => {}
    const served: ServedApp = {
      link: this.#link(identifies),
      apart: false,
      limits: { jsonDepthMax: 32, stopTimeoutMs: 100 },
      ...{ load: nothing, start: nothing, stop: nothing, release: nothing, listens: () => {} },
      counts: (figures) => {
        this.#figures = figures
      },
    }
    const server = await open(served, { port: 0, logger: this.#memory.log, ...options })
    afterTest(() => server.close())
    this.#port = Number(new URL(server.url).port)
    server.fastify.server.on('request', () => this.readByNode++)
    server.fastify.server.on('connection', (socket: Socket) => {
      this.#accepted = socket
    })
    return this
  }

  #link(identifies: boolean): Link {
    const held = (): Promise<void> => new Promise((resolve) => this.#held.push(resolve))
    const link: Partial<Link> = {
      identity: identifies ? { headers: ['authorization', 'cookie'], keepMs: 0 } : null,
      describe: async () => ({ commands }) as unknown as AppDescription,
      identify: async (headers) => {
        if (headers['authorization'] === 'slow') await held()
        if (headers['authorization'] === 'stranger') throw new HeadraceError('caller-unknown')
        return { tenant: 'default', caller: JSON.stringify(headers) }
      },
      take: (message, caller) => {
        this.#received.push(JSON.stringify(message))
        let isPersisted = false
        if (message.command === 'order.invalid') caller.refused(new HeadraceError('input-invalid', `No ${message.input}`))
        else this.#held.push(() => (isPersisted ? caller.kept() : respond(message, caller)))
        return {
          keep: () => {
            isPersisted = true
          },
        }
      },
      ask: async (message) => {
        this.#received.push(JSON.stringify(message))
        await held()
        if (message.query === 'stock.broken') throw new Error('broken')
        return JSON.stringify(message)
      },
    }
    return link as Link
  }

  async #metrics(): Promise<(readonly [string, number])[]> {
    const all = JSON.parse(await this.#figures()) as { name: string; values: { value: number }[] }[]
    // Leave out the metric that measures time, because its value differs between the two servers.
    return all.filter(({ name }) => name !== 'headrace_http_failing_seconds').map(({ name, values }) => [name, values[0]?.value ?? 0])
  }

  /**
   * Sends the steps of a visit over a new connection, and waits `pauseMs` for the network after each step. If
   * `byStream` is true, the HTTP server of Node.js is forced to read through the socket's stream interface.
   */
  async visit({ steps, end }: Visit, pauseMs: number, byStream = false): Promise<Observation> {
    const client = connect({ port: this.#port, host: '127.0.0.1', allowHalfOpen: true, noDelay: true }).setEncoding('latin1')
    let text = ''
    let closed = false
    const close = (): void => {
      closed = true
    }
    client.on('end', close).on('error', close)
    client.on('data', (more: string) => {
      text += more
    })
    const state = (): string => `${this.#accepted?.bytesRead} ${this.#accepted?.bytesWritten} ${text.length} ${closed} ${this.#held.length}`
    const settle = async (): Promise<void> => {
      if (pauseMs > 0) await setTimeout(pauseMs)
      for (let still = 0, last = ''; still < 4; last = state()) {
        await setImmediate()
        still = state() === last ? still + 1 : 0
      }
    }
    const release = async (): Promise<void> => {
      while (this.#held.length > 0) {
        for (const each of this.#held.splice(0)) each()
        await settle()
      }
    }
    await once(client, 'connect')
    await settle()
    if (byStream) this.#accepted?.on('data', () => {})
    const before = await this.#metrics()
    for (const { piece, awaitsResponse } of steps) {
      if (closed) break
      client.write(piece, 'latin1')
      await settle()
      if (awaitsResponse) await release()
    }
    if (end === 'half-close') client.end()
    if (end === 'reset') client.resetAndDestroy()
    await settle()
    await release()
    const seen = { responses: normalizeResponses(text), closed }
    if (!client.destroyed) client.writableEnded ? client.destroy() : client.resetAndDestroy()
    await settle()
    await release()
    const logged = this.#memory.lines
      .splice(0)
      .map(({ level, message, fields }) => [level, message, fields['method'], fields['url']].join())
    const inside = [...this.#received.splice(0), ...logged.filter((line) => !line.includes('Listening'))]
    // Only single commands have a fixed order. Queries, bulk lines and commands with slow authentication may overtake them, so
    // everything else is compared in sorted order.
    const counted = Object.fromEntries((await this.#metrics()).map(([name, value], index) => [name, value - (before[index]?.[1] ?? 0)]))
    return {
      ...seen,
      counted,
      inside: [...inside.filter((each) => each.includes('"patient":false') && !each.includes('slow')), ...inside.toSorted()],
    }
  }
}

/**
 * Removes dates and error instance ids from the responses. Also joins the chunks of each response, because the chunk
 * boundaries depend on timing.
 */
function normalizeResponses(text: string): string {
  const mark = 'Transfer-Encoding: chunked\r\n\r\n'
  let joined = ''
  let at = 0
  for (let found = text.indexOf(mark); found >= 0; found = text.indexOf(mark, at)) {
    joined += text.slice(at, found + mark.length)
    at = found + mark.length
    for (;;) {
      const [head, size = '0'] = /^([1-9a-f][\da-f]*)\r\n/.exec(text.slice(at, at + 12)) ?? ['']
      const to = at + head.length + Number.parseInt(size, 16)
      if (head === '' || !text.startsWith('\r\n', to)) break
      joined += text.slice(at + head.length, to)
      at = to + 2
    }
  }
  return (joined + text.slice(at))
    .replace(/^Date: \w{3}, \d\d \w{3} \d{4} [\d:]{8} GMT\r$/gm, 'Date\r')
    .replace(/urn:uuid:[\w-]{36}/g, 'urn')
}

export interface ServerPair {
  readonly standard: TestServer
  readonly fast: TestServer
  /**
   * Runs the visit on both servers and returns both observations. If they differ, the visit is repeated with pauses, so
   * that network delays cannot be the cause.
   */
  compare(visit: Visit): Promise<readonly [standard: Observation, fast: Observation]>
}

/** Limits that are small enough for some of the requests in `requests.ts` to exceed them. */
export const tightLimits: ServeOptions = {
  headerBytesMax: 1_024,
  bodyBytesMax: 2_000,
  lineBytesMax: 500,
  bulkBytesMax: 1_024,
  bulkInFlightMax: 2,
}

export async function openServerPair(options: ServeOptions = {}, identifies = false): Promise<ServerPair> {
  const standard = await new TestServer().open(serve, options, identifies)
  const fast = await new TestServer().open(serveWithFastPath, options, identifies)
  const both = async (visit: Visit, pauseMs: number, byStream = false): Promise<[Observation, Observation]> => {
    return [await standard.visit(visit, pauseMs, byStream), await fast.visit(visit, pauseMs)]
  }
  return {
    standard,
    fast,
    async compare(visit) {
      let seen = await both(visit, 0)
      if (!isDeepStrictEqual(...seen)) seen = await both(visit, 100)
      // When the fast path hands data over to Node.js, Node.js reads it as a stream, and runs no promise callbacks between the
      // requests in that data. A response can then be lost if a later request in the same data closes the connection. So compare
      // again, with the standard server also reading through the stream.
      if (!isDeepStrictEqual(...seen) && seen[0].closed) seen = await both(visit, 100, true)
      return seen
    },
  }
}
