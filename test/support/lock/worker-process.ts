/**
 * Wraps the worker process of the lock tests in an object, so that a test can send requests to the worker and wait for
 * its replies and events.
 */
import { LineProcess } from '../line-process.ts'

export interface WorkerOptions {
  readonly engine: 'redis' | 'postgres' | 'sqlite'
  readonly options: Readonly<Record<string, unknown>>
  readonly databaseUrl?: string
}

export interface Line {
  readonly n?: number
  readonly token?: number
  readonly error?: string
  readonly lost?: boolean
  readonly held?: boolean
  readonly rounds?: number
  readonly fenced?: number
  readonly stale?: number
}

export class LockWorker extends LineProcess<Line> {
  #count = 0

  static async start(options: WorkerOptions): Promise<LockWorker> {
    const worker = new LockWorker(new URL('./worker.mjs', import.meta.url), options)
    await worker.waitForLine((line) => 'ready' in line)
    return worker
  }

  /** Sends a request to the worker. `reply` resolves with the worker's response line. */
  call(request: Readonly<Record<string, unknown>>): { readonly n: number; readonly reply: Promise<Line> } {
    const n = ++this.#count
    this.send({ n, ...request })
    return { n, reply: this.waitForLine((line) => line.n === n && line.lost === undefined) }
  }
}
