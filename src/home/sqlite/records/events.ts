/** Stores the events that commands have emitted, in commit order, until their queue has accepted them. */
import type { DeadItem } from '../../../components/queue/outbox/feed-contract.ts'
import type { QueuedEvent, SetAsideEvent, StoredEvent } from '../../contract.ts'
import { type DeadEvent, deadItemOf, topicPrefixOf, isDeadEventSql, toStoredEvent } from '../../dead-events.ts'
import { withChecksum, parseChecked } from './checksum.ts'
import type { AppFile } from '../app-file.ts'

const isDead = isDeadEventSql('event')

export class Events {
  readonly #file: AppFile
  /** `size` counts the events that wait to be published, and `deadSize` the dead events. */
  size: number
  deadSize: number
  /** The highest event number so far. SQLite would reuse the number after that event is deleted. */
  #last: number

  constructor(file: AppFile) {
    this.#file = file
    const { size, dead, last } = file
      .statement(
        `select (select count(*) from headrace_event) as size, (select count(*) from headrace_event where ${isDead}) as dead,
         (select coalesce(max(n), 0) from headrace_event) as last`,
      )
      .get() as { size: number; dead: number; last: number }
    this.size = size - dead
    this.deadSize = dead
    this.#last = last
  }

  insert(events: readonly StoredEvent[], setAside: readonly SetAsideEvent[] = []): void {
    if (events.length + setAside.length === 0) return
    this.#file.insertRows(
      'insert into headrace_event (n, event, crc)',
      [...events, ...setAside.map(toStoredEvent)].map((event) => [++this.#last, ...withChecksum(event)]),
    )
    this.#file.afterCommit(() => {
      this.size += events.length
      this.deadSize += setAside.length
    })
  }

  list(limit: number, after: number): QueuedEvent[] {
    if (this.size + this.deadSize === 0) return []
    const rows = this.#file.statement('select n, event, crc from headrace_event where n > ? order by n limit ?').all(after, limit) as {
      n: number
      event: string
      crc: number
    }[]
    return rows.map(({ n, event, crc }) => ({ n, ...parseChecked<StoredEvent>(this.#file, `the event ${n}`, event, crc) }))
  }

  skip(topics: readonly string[], after: number, spanMax: number): number {
    const last = Math.min(after + spanMax, this.#last)
    const other = this.#file
      .statement(
        `select n from headrace_event where n > ? and n <= ?
         and substr(event, 1, instr(event, ',') - 1) not in (select value from json_each(?)) order by n limit 1`,
      )
      .get(after, last, JSON.stringify(topics.map(topicPrefixOf))) as { n: number } | undefined
    return Math.max(after, other === undefined ? last : other.n - 1)
  }

  delete(numbers: readonly number[]): void {
    const { changes } = this.#file
      .statement('delete from headrace_event where n in (select value from json_each(?))')
      .run(JSON.stringify(numbers))
    this.#file.afterCommit(() => {
      this.size -= Number(changes)
    })
  }

  mark(events: readonly QueuedEvent[]): number {
    const update = this.#file.statement(`update headrace_event set event = ?, crc = ? where n = ? and (${isDead}) = ?`)
    const changed = events.filter(
      (event) => Number(update.run(...withChecksum(toStoredEvent(event)), event.n, event.refusal ? 0 : 1).changes) > 0,
    )
    const deadDelta = changed.reduce((sum, { refusal }) => sum + (refusal ? 1 : -1), 0)
    this.#file.afterCommit(() => {
      this.size -= deadDelta
      this.deadSize += deadDelta
    })
    return changed.length
  }

  listDead(after: number, limit: number): DeadItem[] {
    if (this.deadSize === 0) return []
    const rows = this.#file.statement(`select n from headrace_event where n > ? and ${isDead} order by n limit ?`).all(after, limit) as {
      n: number
    }[]
    // Read the events one at a time, because they may be large.
    return rows.map(({ n }) => deadItemOf(n, this.list(1, n - 1)[0] as DeadEvent))
  }

  drop(n: number): boolean {
    const changes = Number(this.#file.statement(`delete from headrace_event where n = ? and ${isDead}`).run(n).changes)
    this.#file.afterCommit(() => {
      this.deadSize -= changes
    })
    return changes > 0
  }
}
