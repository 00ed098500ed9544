/**
 * Implements a relay's feed on top of the outbox table.
 *
 * A row gets its number when it is inserted, but becomes visible only when its transaction commits. A read that resumed
 * after the last number it had seen could therefore miss a row that commits late. So each read starts again at the
 * first visible row. Only the relay that holds the lease receives rows, and it receives a delayed row only after the
 * delay has passed.
 *
 * The column `refused` of a dead letter contains the reason as JSON. If the column contains only an error code, the
 * row was abandoned after a transient error. Such a row is treated as pending.
 */
import { randomInt } from 'node:crypto'
import { asciiEncoding } from '../../../connections/postgres/server-encoding.ts'
import { inaccessibleTablesSql } from '../../../connections/postgres/row-security.ts'
import { refuseRowSecurity } from '../../../connections/postgres/schema.ts'
import type { Database, Row, SqlValue } from '../../../databases/contract.ts'
import type { DeadItem, Feed, FeedItem, FeedPage, Refusal, RefusedItem } from './feed-contract.ts'
import { sqlTemplate, type Transact } from './inbox.ts'
import { isPostgres, ownerTable, RelayLease } from './relay-lease.ts'

export const outboxTable = 'message_outbox'

/** How often a relay that finds no rows checks whether row-level security is hiding them. */
const rowSecurityCheckMs = 60_000

const isDeadSql = "refused like '{%'"
const selectDueSql = `select n, topic, id, key_text, headers, body, published_at from ${outboxTable} where (refused is null or not (${isDeadSql})) and (available_at is null or available_at <= `

interface OutboxRow extends Row {
  readonly n: SqlValue
  readonly topic: string
  readonly id: string
  readonly key_text: string
  readonly headers: string
  readonly body: string
  readonly published_at: SqlValue
  readonly refused: string
}

export interface OutboxItem extends FeedItem {
  readonly n: SqlValue
}

interface OutboxLimits {
  readonly batch: number
  readonly pollMs: number
  readonly leaseTtlMs: number
}

export class OutboxFeed implements Feed<OutboxItem> {
  readonly #transact: Transact
  readonly #limits: OutboxLimits
  readonly #lease: RelayLease
  #nextRowSecurityCheckAt = 0
  publishedCount = 0

  constructor(transact: Transact, limits: OutboxLimits) {
    this.#transact = transact
    this.#limits = limits
    this.#lease = new RelayLease(limits.leaseTtlMs)
  }

  async readPage(skippedTopics: readonly string[]): Promise<FeedPage<OutboxItem>> {
    const separators = skippedTopics.map((_, index) => (index === 0 ? ') and topic not in (' : ', '))
    const statement = sqlTemplate(selectDueSql, ...separators, `) order by n limit ${this.#limits.batch}`)
    const validUntil = performance.now() + this.#lease.heldMsMin
    const rows = await this.#transact(async (database) => {
      if (!(await this.#lease.acquire(database))) return []
      const due = await database.sql<OutboxRow>(statement, Date.now(), ...skippedTopics)
      if (due.length === 0 && performance.now() >= this.#nextRowSecurityCheckAt) await this.#checkRowSecurity(database)
      return due
    })
    return { items: rows.map(itemOf), hasMore: rows.length === this.#limits.batch, validUntil }
  }

  async remove(items: readonly OutboxItem[]): Promise<void> {
    const numbers = items.map(({ n }) => n)
    await this.#transact((database) => database.deleteIn(outboxTable, 'n', numbers))
    this.publishedCount += items.length
  }

  async moveToDeadLetters(refused: readonly RefusedItem<OutboxItem>[]): Promise<void> {
    const rows = refused.map(({ item, refusal }) => ({ n: item.n, refused: asciiEncoding.encodeJson(JSON.stringify(refusal)) }))
    await this.#transact((database) => database.updateMany(outboxTable, 'n', rows))
  }

  /** Each read extends the lease, so a busy relay polls often enough that no other relay can take over. */
  pollMs(isBusy: boolean): number {
    const { pollMs, leaseTtlMs } = this.#limits
    return isBusy ? Math.min(pollMs, leaseTtlMs / 4) : pollMs
  }

  /** Releases the lease, so that another relay can take over immediately. Never rejects. */
  async release(): Promise<void> {
    try {
      await this.#transact((database) => this.#lease.release(database))
    } catch {
      // If the release fails, the lease simply expires.
    }
  }

  /** Returns the random number that distinguishes this outbox from all other outboxes. The first call stores the number. */
  outboxId(): Promise<number> {
    return this.#transact(async (database) => {
      await database.insertMany(ownerTable, [{ scope: 'id', owner: String(randomInt(2 ** 47)), until_ms: 0 }], { onConflict: 'ignore' })
      const [row] = await database.selectIn<{ readonly owner: string }>(ownerTable, 'scope', ['id'])
      return Number(row?.owner)
    })
  }

  /** Returns the rows with these numbers that are still in the outbox, in order. */
  async find(numbers: readonly number[]): Promise<OutboxItem[]> {
    const rows = await this.#transact((database) => database.selectIn<OutboxRow>(outboxTable, 'n', numbers))
    return rows.map(itemOf).sort((a, b) => Number(a.n) - Number(b.n))
  }

  async listDeadLetters(after: number, limit: number): Promise<DeadItem[]> {
    const statement = sqlTemplate(
      `select n, topic, id, key_text, refused from ${outboxTable} where ${isDeadSql} and n > `,
      ` order by n limit ${limit}`,
    )
    const rows = await this.#transact((database) => database.sql<OutboxRow>(statement, after))
    return rows.map(({ n, topic, key_text, id, refused }) => ({
      position: Number(n),
      topic,
      key: key_text,
      id,
      ...(JSON.parse(refused) as Refusal),
    }))
  }

  redrive(n: number): Promise<boolean> {
    return this.#changeDeadLetter(n, (database) => database.updateMany(outboxTable, 'n', [{ n, refused: null }]))
  }

  drop(n: number): Promise<boolean> {
    return this.#changeDeadLetter(n, (database) => database.deleteIn(outboxTable, 'n', [n]))
  }

  async #checkRowSecurity(database: Database): Promise<void> {
    if (await isPostgres(database))
      refuseRowSecurity('PostgreSQL', (await database.sql(sqlTemplate(inaccessibleTablesSql([outboxTable]))))[0]?.['hidden'])
    this.#nextRowSecurityCheckAt = performance.now() + rowSecurityCheckMs
  }

  #changeDeadLetter(n: number, change: (database: Database) => Promise<unknown>): Promise<boolean> {
    return this.#transact(async (database) => {
      const [row] = await database.selectIn<{ readonly refused: string | null }>(outboxTable, 'n', [n], { lock: true })
      if (row?.refused?.startsWith('{') !== true) return false
      await change(database)
      return true
    })
  }
}

const itemOf = ({ n, topic, key_text, id, headers, body, published_at }: OutboxRow): OutboxItem => ({
  n,
  topic,
  key: key_text,
  id,
  headers,
  body,
  at: Number(published_at),
  serial: String(n),
})
