/** Stores dead letters: commands that failed their last attempt, each with the reason. */
import type { DeadLetter } from '../../contract.ts'
import { withChecksum, parseChecked } from './checksum.ts'
import type { AppFile } from '../app-file.ts'

interface DeadLetterRow {
  readonly position: number
  readonly letter: string
  readonly crc: number
}

export class DeadLetters {
  readonly #file: AppFile
  size: number

  constructor(file: AppFile) {
    this.#file = file
    this.size = (file.statement('select count(*) as n from headrace_dead_letter').get() as { n: number }).n
  }

  insert(deadLetters: readonly DeadLetter[]): void {
    if (deadLetters.length === 0) return
    this.#file.insertRows(
      'insert into headrace_dead_letter',
      deadLetters.map((deadLetter) => [
        deadLetter.position,
        deadLetter.key,
        deadLetter.blocks ? 1 : 0,
        ...withChecksum(deadLetter, deadLetter.position),
      ]),
    )
    this.#file.afterCommit(() => {
      this.size += deadLetters.length
    })
  }

  list(after: number, limit: number, bytesMax?: number): DeadLetter[] {
    const rows = this.#file
      .statement('select position, letter, crc from headrace_dead_letter where position > ? order by position limit ?')
      .all(after, bytesMax === undefined ? limit : this.#countWithin(after, limit, bytesMax)) as unknown as DeadLetterRow[]
    return rows.map((row) => this.#deadLetterOf(row))
  }

  bytes(positions: readonly number[]): Map<number, number> {
    const rows = this.#file
      .statement(
        'select position, octet_length(letter) as bytes from headrace_dead_letter where position in (select value from json_each(?))',
      )
      .all(JSON.stringify(positions)) as { position: number; bytes: number }[]
    return new Map(rows.map(({ position, bytes }) => [position, bytes]))
  }

  find(position: number): DeadLetter | null {
    const row = this.#file.statement('select position, letter, crc from headrace_dead_letter where position = ?').get(position)
    return row === undefined ? null : this.#deadLetterOf(row as unknown as DeadLetterRow)
  }

  has(position: number): boolean {
    return this.#file.statement('select 1 from headrace_dead_letter where position = ?').get(position) !== undefined
  }

  delete(position: number): void {
    this.#file.statement('delete from headrace_dead_letter where position = ?').run(position)
    this.#file.afterCommit(() => {
      this.size -= 1
    })
  }

  blocking(keys: readonly string[]): Pick<DeadLetter, 'position' | 'key'>[] {
    return this.#file
      .statement('select position, key from headrace_dead_letter where blocks = 1 and key in (select value from json_each(?))')
      .all(JSON.stringify(keys)) as Pick<DeadLetter, 'position' | 'key'>[]
  }

  /** Includes the dead letter with which the total reaches `bytesMax`. `octet_length` does not read the text. */
  #countWithin(after: number, limit: number, bytesMax: number): number {
    const rows = this.#file
      .statement('select octet_length(letter) as bytes from headrace_dead_letter where position > ? order by position limit ?')
      .all(after, limit) as { bytes: number }[]
    let [count, sum] = [0, 0]
    while (count < rows.length && sum < bytesMax) sum += rows[count++]?.bytes ?? 0
    return count
  }

  #deadLetterOf({ position, letter: deadLetter, crc }: DeadLetterRow): DeadLetter {
    return parseChecked(this.#file, `the dead letter ${position}`, deadLetter, crc, position)
  }
}
