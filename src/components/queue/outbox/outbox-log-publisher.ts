/**
 * Publishes an outbox to a log (see `log-publisher.ts`). A log with receipts gets each row once, because of three rules:
 *
 * 1. The writers of one outbox and topic fence each other. The outbox's id separates them from those of other outboxes.
 * 2. The rows of a receipt are deleted before the next page replaces the receipt. A new writer starts with that deletion.
 * 3. A writer publishes only rows that were read after that deletion. If another relay has published these rows since,
 *    that relay has also fenced the writer.
 *
 * No rule depends on the lease, so a page may take any time. A relay that has lost the lease can fence its successor, but
 * then reads no further rows.
 *
 * Row numbers can be reused, for example after a restore. So a receipt also has a digest of its rows. One digest is
 * enough, because the rows of a page are deleted in one transaction.
 */
import type { LogEngine, LogWriter } from '../../log/contract.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { digestOf } from '../../../std/hash.ts'
import { LogPublisher, type Receipts } from './log-publisher.ts'
import type { OutboxFeed, OutboxItem } from './outbox-feed.ts'
import { type SendResult, toRefusedItem } from './relay-appender.ts'

export class OutboxLogPublisher extends LogPublisher<OutboxItem> {
  readonly #engine: LogEngine
  readonly #name: string
  readonly #feed: OutboxFeed

  constructor(engine: LogEngine, name: string, feed: OutboxFeed) {
    super()
    this.#engine = engine
    this.#name = name
    this.#feed = feed
  }

  override async send(topic: string, items: readonly OutboxItem[]): Promise<SendResult<OutboxItem>> {
    if (/^[\w.-]{1,249}$/.test(topic)) return super.send(topic, items)
    const refusal = new HeadraceError(
      'topic-invalid',
      `The topic name ${JSON.stringify(topic)} is not valid: use up to 249 letters, digits, dots, dashes and underscores.`,
    )
    return { published: [], refused: items.map((item) => toRefusedItem(item, refusal)), blockedBy: null }
  }

  /** The log treats the outboxes that share a name like the partitions of one app. */
  protected async openWriter(topic: string): Promise<LogWriter> {
    const partition = await this.lifetime.untilClosed(this.#feed.outboxId())
    return this.#engine.writer({ app: this.#name, topic, partition })
  }

  protected async recover(text: string | null): Promise<Receipts<OutboxItem>> {
    const receipt = parseReceipt(text)
    if (receipt !== null) {
      const items = await this.#feed.find(receipt.numbers)
      if (digestOfPage(items) === receipt.digest) await this.#feed.remove(items)
    }
    let reads = 0
    // The first read may be older than the writer, so the relay has to read again (rule 3).
    return { takePublished: () => (reads++ === 0 ? [] : null), receiptOf }
  }
}

const digestOfPage = (page: readonly OutboxItem[]): string => digestOf(JSON.stringify(page.map(({ id, key, at }) => [id, key, at])))

/** The row numbers are stored as distances from the number of the first row. */
function receiptOf(page: readonly OutboxItem[]): string {
  const first = Number(page[0]?.n)
  return JSON.stringify({ first, distances: page.map(({ n }) => Number(n) - first), digest: digestOfPage(page) })
}

/** Returns null if the text is not a receipt of an outbox. */
function parseReceipt(text: string | null): { readonly numbers: number[]; readonly digest: string } | null {
  try {
    const { first, distances, digest } = JSON.parse(text ?? '') as { first: number; distances: number[]; digest: string }
    const numbers = distances.map((distance) => first + distance)
    return numbers.every(Number.isSafeInteger) ? { numbers, digest } : null
  } catch {
    return null
  }
}
