/** Events that commands emitted, until their queue has them; in the order of the commits. */
import type { QueuedEvent, StoredEvent } from '../contract.ts'
import { sealed, unsealed } from './checked.ts'
import type { AppFile } from './file.ts'

export class Events {
  readonly #file: AppFile
  size: number
  /** The highest number that was given: SQLite itself would give it again when its event is gone. */
  #last: number

  constructor(file: AppFile) {
    this.#file = file
    const { size, last } = file.run('select count(*) as size, coalesce(max(n), 0) as last from headrace_event').get() as {
      size: number
      last: number
    }
    this.size = size
    this.#last = last
  }

  insert(events: readonly StoredEvent[]): void {
    if (events.length === 0) return
    this.#file.insertRows(
      'insert into headrace_event (n, event, crc)',
      events.map((event) => [++this.#last, ...sealed(event)]),
    )
    this.#file.afterCommit(() => {
      this.size += events.length
    })
  }

  list(limit: number, after: number): QueuedEvent[] {
    if (this.size === 0) return []
    const rows = this.#file.run('select n, event, crc from headrace_event where n > ? order by n limit ?').all(after, limit) as {
      n: number
      event: string
      crc: number
    }[]
    return rows.map(({ n, event, crc }) => ({ n, ...unsealed<StoredEvent>(this.#file, `the event ${n}`, event, crc) }))
  }

  forget(numbers: readonly number[]): void {
    const { changes } = this.#file
      .run('delete from headrace_event where n in (select value from json_each(?))')
      .run(JSON.stringify(numbers))
    this.#file.afterCommit(() => {
      this.size -= Number(changes)
    })
  }
}
