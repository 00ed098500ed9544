/** A log with one lane, in which a test decides how far each partition of an app can read. */
import type { LogEngine, LogMessage, LogReader, ReaderOptions } from '../../../../src/components/log/contract.ts'
import { pause } from '../../../../src/std/async/backoff.ts'

const lane = 'commands/0'
const offsetIn = (positions: ReaderOptions['positions']): number => Number(positions.get(lane)?.split(':')[1] ?? 0)

export function logMessage(offset: number, headers: LogMessage['headers'], body: string): LogMessage {
  return { topic: 'commands', id: `m${offset}`, place: `offset ${offset}`, key: '', headers, body: Buffer.from(body) }
}

export class MemoryLog implements LogEngine {
  readonly kind = 'log'
  readonly engine = 'kafka'
  readonly capabilities = { positions: true, receipts: false }
  /** The offset at which each partition stops reading. Default: the end of the log. */
  limits: readonly number[] = []
  readonly #messages: LogMessage[] = []
  readonly #positions: ReaderOptions['positions'][] = []

  /** The offset that each partition has committed. */
  get offsets(): number[] {
    return this.#positions.map(offsetIn)
  }

  send(headers: LogMessage['headers'], input: unknown): void {
    this.#messages.push(logMessage(this.#messages.length, headers, JSON.stringify(input)))
  }

  commandTopics(): string[] {
    return ['commands']
  }

  async reader({ partition = 0, positions }: ReaderOptions): Promise<LogReader> {
    this.#positions[partition] = positions
    let offset = offsetIn(positions)
    const read: LogReader['read'] = async () => {
      await pause(5)
      const entries = this.#messages
        .slice(offset, this.limits[partition])
        .map((message) => ({ lane, position: `id:${++offset}:0`, message }))
      reader.behind = this.#messages.length - offset
      if (reader.behind === 0) reader.settledAt = Number.POSITIVE_INFINITY
      return entries
    }
    const reader = { trouble: null, behind: 0, settledAt: null as number | null, read, close: async () => {} }
    return reader
  }

  async writer(): Promise<never> {
    throw new Error('This log takes no events.')
  }

  async close(): Promise<void> {}
}
