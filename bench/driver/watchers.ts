/** Many watchers of the shop's stock. They read from plain sockets, because they share the cores with the node. */
import { connect, type Socket } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import type { Context } from '../harness.ts'
import { inParallel } from './loops.ts'

const field = Buffer.from('"left":')
const buffer = Buffer.alloc(65_536)
const catchUpMsMax = 30_000

export interface Watchers {
  /** The number of results after each watcher's first result. */
  readonly updates: number
  /** Called when a watcher of the product has seen its stock fall from `before` to `left`. */
  onChange: (sku: string, before: number, left: number) => void
  /** Waits until each watcher has the result of a fresh query, and throws if that does not happen. */
  verify(): Promise<void>
  /** The end of the context also closes the watchers. */
  close(): Promise<void>
}

export const stockOf = async (url: string, sku: string): Promise<number> =>
  ((await (await fetch(`${url}/queries/stock.left?sku=${sku}`)).json()) as { left: number }).left

/** Spreads the watchers evenly over the first `keys` products. Resolves when each watcher has its first result. */
export async function openWatchers(context: Context, url: string, count: number, keys: number): Promise<Watchers> {
  const sockets: Socket[] = []
  const seen = new Float64Array(count)
  const watchers = {
    updates: 0,
    onChange: (_sku: string, _before: number, _left: number): void => {},
    async verify() {
      const truth: number[] = []
      await inParallel(Math.min(keys, count), 8, async (key) => (truth[key] = await stockOf(url, `s${key + 1}`)))
      for (const until = performance.now() + catchUpMsMax; seen.some((left, index) => left !== truth[index % keys]); await sleep(20))
        if (performance.now() > until) throw new Error('A watcher did not get the last result.')
    },
    async close() {
      // A reset leaves no port in TIME_WAIT for the next turn.
      for (const socket of sockets.splice(0)) socket.resetAndDestroy()
      const hasWatchers = async () => (await (await fetch(`${url}/metrics`)).text()).includes('\nheadrace_watchers{')
      for (const until = performance.now() + catchUpMsMax; await hasWatchers(); await sleep(100))
        if (performance.now() > until) throw new Error('The node still counts watchers that have left.')
    },
  }
  context.defer(watchers.close)
  const open = (index: number, onFirstResult: () => void): Socket => {
    const sku = `s${(index % keys) + 1}`
    // The node writes each small event with one system call, so a read ends with a whole event.
    const callback = (length: number): boolean => {
      const at = length < field.length ? -1 : buffer.lastIndexOf(field, length - field.length)
      if (at < 0) return true
      const [before = 0, left] = [seen[index], Number.parseInt(buffer.toString('latin1', at + field.length, length), 10)]
      seen[index] = left
      if (before === 0) onFirstResult()
      else if (left >= before) throw new Error(`A watcher of ${sku} got ${left} after ${before}.`)
      else {
        watchers.updates += 1
        watchers.onChange(sku, before, left)
      }
      return true
    }
    const socket = connect({ host: '127.0.0.1', port: Number(new URL(url).port), onread: { buffer, callback } })
    socket.write(`GET /queries/stock.left?sku=${sku} HTTP/1.1\r\nhost: bench\r\naccept: text/event-stream\r\n\r\n`)
    return socket
  }
  await inParallel(count, 100, (index) => new Promise<void>((resolve, reject) => sockets.push(open(index, resolve).on('error', reject))))
  return watchers
}
