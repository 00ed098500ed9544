/** Dead letters: commands that were given up, with the reason. */
import type { DeadLetter } from '../contract.ts'
import { sealed, unsealed } from './checked.ts'
import type { AppFile } from './file.ts'

interface LetterRow {
  readonly position: number
  readonly letter: string
  readonly crc: number
}

export class DeadLetters {
  readonly #file: AppFile
  size: number

  constructor(file: AppFile) {
    this.#file = file
    this.size = (file.run('select count(*) as n from headrace_dead_letter').get() as { n: number }).n
  }

  insert(letters: readonly DeadLetter[]): void {
    if (letters.length === 0) return
    this.#file.insertRows(
      'insert into headrace_dead_letter',
      letters.map((letter) => [letter.position, letter.key, letter.blocks ? 1 : 0, ...sealed(letter, letter.position)]),
    )
    this.#file.afterCommit(() => {
      this.size += letters.length
    })
  }

  list(after: number, limit: number): DeadLetter[] {
    const rows = this.#file
      .run('select position, letter, crc from headrace_dead_letter where position > ? order by position limit ?')
      .all(after, limit) as LetterRow[]
    return rows.map((row) => this.#letterOf(row))
  }

  find(position: number): DeadLetter | null {
    const row = this.#file.run('select position, letter, crc from headrace_dead_letter where position = ?').get(position)
    return row === undefined ? null : this.#letterOf(row as LetterRow)
  }

  has(position: number): boolean {
    return this.#file.run('select 1 from headrace_dead_letter where position = ?').get(position) !== undefined
  }

  delete(position: number): void {
    this.#file.run('delete from headrace_dead_letter where position = ?').run(position)
    this.#file.afterCommit(() => {
      this.size -= 1
    })
  }

  /** The letters that block these keys. */
  blocking(keys: readonly string[]): Pick<DeadLetter, 'position' | 'key'>[] {
    return this.#file
      .run('select position, key from headrace_dead_letter where blocks = 1 and key in (select value from json_each(?))')
      .all(JSON.stringify(keys)) as Pick<DeadLetter, 'position' | 'key'>[]
  }

  #letterOf({ position, letter, crc }: LetterRow): DeadLetter {
    return unsealed(this.#file, `the dead letter ${position}`, letter, crc, position)
  }
}
