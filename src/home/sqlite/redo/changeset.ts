/**
 * Parses the changesets that SQLite's session extension records, and appends a section to them. The binary format is
 * defined under "CHANGESET FORMAT" in https://sqlite.org/src/file/ext/session/sqlite3session.c
 */
import { HeadraceError } from '../../../std/errors/errors.ts'

/** A column value. Text is represented as bytes, because SQLite can store text that is not valid UTF-8. */
export type Value = null | bigint | number | Buffer | { readonly text: Buffer }

/** The values of a row, by column. In an update, the unchanged columns are `undefined`. */
export type Values = readonly (Value | undefined)[]

export interface Change {
  /** The row's values before the change, or null for an insert. For an update, they always include the primary key. */
  readonly before: Values | null
  /** The row's values after the change, or null for a delete. */
  readonly after: Values | null
}

export interface TableChanges {
  readonly table: string
  /** For each column that is not generated, whether it belongs to the primary key. */
  readonly isKey: readonly boolean[]
  readonly changes: Change[]
}

const marker = { table: 0x54, insert: 18, update: 23, delete: 9 }
const type = { undefined: 0, integer: 1, real: 2, text: 3, blob: 4, null: 5 }

/** Throws 'data-corrupt' if the changeset is malformed. */
export function readChangeset(changeset: Uint8Array): TableChanges[] {
  const reader = new Reader(changeset)
  const tables: TableChanges[] = []
  while (!reader.isAtEnd) {
    const kind = reader.byte()
    if (kind === marker.table) {
      const isKey = [...reader.bytes(reader.varint())].map((flag) => flag !== 0)
      tables.push({ table: reader.name(), isKey, changes: [] })
      continue
    }
    const last = tables.at(-1)
    if (last === undefined || ![marker.insert, marker.update, marker.delete].includes(kind)) throw malformed()
    // Skip the byte that says whether a trigger made the change.
    reader.byte()
    const values = (): Values => last.isKey.map(() => reader.value())
    last.changes.push({ before: kind === marker.insert ? null : values(), after: kind === marker.delete ? null : values() })
  }
  return tables
}

/** Appends `rows` as inserts into `table`, which has two columns: a name, which is the primary key, and a blob. */
export function withInserts(changeset: Uint8Array, table: string, rows: ReadonlyMap<string, Uint8Array>): Uint8Array {
  if (rows.size === 0) return changeset
  const parts = [changeset, Buffer.of(marker.table, 2, 1, 0), Buffer.from(`${table}\0`)]
  for (const [name, blob] of rows) {
    const text = Buffer.from(name)
    parts.push(Buffer.of(marker.insert, 0, type.text, ...varint(text.length)), text, Buffer.of(type.blob, ...varint(blob.length)), blob)
  }
  return Buffer.concat(parts)
}

/** Returns the rows that `withInserts` has appended. */
export function insertsIn(tables: readonly TableChanges[], table: string): Map<string, Buffer> {
  const rows = (tables.find((each) => each.table === table)?.changes ?? []).map(({ after }) => after as [{ text: Buffer }, Buffer])
  return new Map(rows.map(([{ text }, blob]) => [text.toString(), blob]))
}

/** Seven bits per byte, most significant first. The top bit is set in every byte except the last. */
function varint(length: number): number[] {
  const bytes = [length & 0x7f]
  for (let rest = length >>> 7; rest > 0; rest >>>= 7) bytes.unshift((rest & 0x7f) | 0x80)
  return bytes
}

class Reader {
  readonly #buffer: Buffer
  #offset = 0

  constructor({ buffer, byteOffset, byteLength }: Uint8Array) {
    this.#buffer = Buffer.from(buffer, byteOffset, byteLength)
  }

  get isAtEnd(): boolean {
    return this.#offset === this.#buffer.length
  }

  byte(): number {
    const byte = this.#buffer[this.#offset++]
    if (byte === undefined) throw malformed()
    return byte
  }

  bytes(count: number): Buffer {
    if (count < 0 || this.#offset + count > this.#buffer.length) throw malformed()
    this.#offset += count
    return this.#buffer.subarray(this.#offset - count, this.#offset)
  }

  varint(): number {
    for (let number = 0; ;) {
      const byte = this.byte()
      number = number * 0x80 + (byte & 0x7f)
      if (byte < 0x80) return number
    }
  }

  /** Reads a zero-terminated string. */
  name(): string {
    const name = this.bytes(this.#buffer.indexOf(0, this.#offset) - this.#offset).toString()
    this.byte()
    return name
  }

  value(): Value | undefined {
    switch (this.byte()) {
      case type.undefined:
        return undefined
      case type.integer:
        return this.bytes(8).readBigInt64BE()
      case type.real:
        return this.bytes(8).readDoubleBE()
      case type.text:
        return { text: this.bytes(this.varint()) }
      case type.blob:
        return this.bytes(this.varint())
      case type.null:
        return null
      default:
        throw malformed()
    }
  }
}

function malformed(): HeadraceError {
  return new HeadraceError('data-corrupt', 'The redo of a batch is not a valid changeset. Restore all files of the app from one backup.')
}
