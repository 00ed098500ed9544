/** Wraps the worker process of the queue tests in an object, so that a test can wait for the lines that the worker prints. */
import { LineProcess } from '../line-process.ts'

export interface WorkerOptions {
  readonly engine: 'sqlite' | 'postgres' | 'rabbitmq'
  /** The location of the queue: a file path for SQLite, or a server URL. */
  readonly queue: string
  readonly data: string
  readonly topic: string
  readonly partitions: number
  readonly ttlMs: number
  readonly fault?: 'no-inbox'
}

export interface Line {
  readonly ready?: boolean
  readonly begun?: string
  readonly inside?: string
  readonly done?: string
  readonly failed?: string
  readonly error?: string
  readonly epoch?: number
}

export class QueueWorker extends LineProcess<Line> {
  static async start(options: WorkerOptions): Promise<QueueWorker> {
    const worker = new QueueWorker(new URL('./worker.mjs', import.meta.url), options)
    await worker.waitForLine((line) => line.ready === true)
    return worker
  }
}
