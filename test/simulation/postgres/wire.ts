/** The server side of the PostgreSQL wire protocol. See https://www.postgresql.org/docs/current/protocol-message-formats.html */
export type Value = string | number | boolean | null
export type Row = { readonly [column: string]: Value }
type ColumnType = 'text' | 'int' | 'bool' | 'float'

const oids: Record<ColumnType, number> = { text: 25, int: 20, bool: 16, float: 701 }

/** The column names of a result, and the RowDescription message for these columns. */
export interface Columns {
  readonly names: readonly string[]
  readonly rowDescription: Buffer
}

const columnsCache = new Map<string, Columns>()

/** Parses a column list of the form `name:type name:type`. */
export function columnsOf(text: string): Columns {
  const cached = columnsCache.get(text)
  if (cached !== undefined) return cached
  const columns = text.split(' ').map((each) => each.split(':') as [string, ColumnType])
  const out = new MessageWriter()
  out.begin('T')
  out.int16(columns.length)
  for (const [name, type] of columns) {
    out.text(name)
    out.zeros(6)
    out.int32(oids[type])
    out.zeros(8)
  }
  out.end()
  const parsed = { names: columns.map(([name]) => name), rowDescription: out.take() }
  columnsCache.set(text, parsed)
  return parsed
}

export function textOf(value: Value | undefined): string | null {
  if (value === null || value === undefined) return null
  return typeof value === 'boolean' ? (value ? 't' : 'f') : String(value)
}

/** Collects messages for the client in one buffer. */
export class MessageWriter {
  #bytes = Buffer.allocUnsafeSlow(16_384)
  #offset = 0
  #messageStart = 0

  begin(kind: string): void {
    this.#ensureCapacity(16)
    this.#bytes[this.#offset] = kind.charCodeAt(0)
    this.#messageStart = this.#offset + 1
    this.#offset += 5
  }

  end(): void {
    this.#bytes.writeInt32BE(this.#offset - this.#messageStart, this.#messageStart)
  }

  /** Writes a message that has a type but no body. */
  emptyMessage(kind: string): void {
    this.begin(kind)
    this.end()
  }

  int16(value: number): void {
    this.#ensureCapacity(2)
    this.#offset = this.#bytes.writeInt16BE(value, this.#offset)
  }

  int32(value: number): void {
    this.#ensureCapacity(4)
    this.#offset = this.#bytes.writeInt32BE(value, this.#offset)
  }

  zeros(count: number): void {
    this.#ensureCapacity(count)
    this.#bytes.fill(0, this.#offset, this.#offset + count)
    this.#offset += count
  }

  /** Writes a null-terminated string. */
  text(text: string): void {
    this.#write(text)
    this.zeros(1)
  }

  value(value: Value): void {
    this.#ensureCapacity(4)
    const at = this.#offset
    this.#offset += 4
    const text = textOf(value)
    if (text !== null) this.#write(text)
    this.#bytes.writeInt32BE(value === null ? -1 : this.#offset - at - 4, at)
  }

  raw(bytes: Buffer): void {
    this.#ensureCapacity(bytes.length)
    this.#bytes.set(bytes, this.#offset)
    this.#offset += bytes.length
  }

  take(): Buffer {
    const taken = Buffer.from(this.#bytes.subarray(0, this.#offset))
    this.#offset = 0
    return taken
  }

  #write(text: string): void {
    const size = text.length
    this.#ensureCapacity(size * 3)
    const bytes = this.#bytes
    let at = this.#offset
    // Copy short ASCII strings in a loop, which is faster than a call to `Buffer.write`.
    if (size < 32) {
      let i = 0
      for (; i < size; i++) {
        const code = text.charCodeAt(i)
        if (code > 127) break
        bytes[at++] = code
      }
      if (i === size) {
        this.#offset = at
        return
      }
    }
    this.#offset += bytes.write(text, this.#offset)
  }

  #ensureCapacity(size: number): void {
    if (this.#offset + size <= this.#bytes.length) return
    const larger = Buffer.allocUnsafeSlow((this.#offset + size) * 2)
    larger.set(this.#bytes.subarray(0, this.#offset))
    this.#bytes = larger
  }
}

/** Parses the client's messages in place, in the buffer of received bytes. */
export class MessageReader {
  #bytes: Buffer = Buffer.alloc(0)
  #offset = 0
  /** The offset at which the current message ends. */
  #end = 0

  append(bytes: Buffer): void {
    this.#bytes = this.#end === this.#bytes.length ? bytes : Buffer.concat([this.#bytes.subarray(this.#end), bytes])
    this.#offset = this.#end = 0
  }

  /**
   * Advances to the next message and returns its type, or null if the message has not fully arrived. The first message
   * of a connection has no type, so the result is an empty string.
   */
  next(hasStarted: boolean): string | null {
    const from = this.#end + (hasStarted ? 1 : 0)
    const bytes = this.#bytes
    if (bytes.length < from + 4) return null
    const end = from + bytes.readInt32BE(from)
    if (bytes.length < end) return null
    const kind = hasStarted ? String.fromCharCode(bytes[this.#end] as number) : ''
    this.#offset = from + 4
    this.#end = end
    return kind
  }

  int16(): number {
    this.#offset += 2
    return this.#bytes.readInt16BE(this.#offset - 2)
  }

  int32(): number {
    this.#offset += 4
    return this.#bytes.readInt32BE(this.#offset - 4)
  }

  /** Reads a null-terminated string. */
  text(): string {
    const from = this.#offset
    const end = this.#bytes.indexOf(0, from)
    this.#offset = end + 1
    return end === from ? '' : this.#bytes.toString('utf8', from, end)
  }

  /** Reads the parameter values of a Bind message. */
  values(): (string | null)[] {
    const formats = this.int16()
    this.#offset += 2 * formats
    const values: (string | null)[] = []
    for (let left = this.int16(); left > 0; left--) {
      const size = this.int32()
      if (size < 0) values.push(null)
      else {
        values.push(this.#bytes.toString('utf8', this.#offset, this.#offset + size))
        this.#offset += size
      }
    }
    return values
  }
}

/** Parses a PostgreSQL array literal, and returns its items. */
export function parseArray(text: string | null | undefined): string[] {
  const items: string[] = []
  if (!text) return items
  let at = 1
  while (at < text.length && text[at] !== '}') {
    if (text[at] === ',') at += 1
    if (text[at] !== '"') {
      const from = at
      while (text[at] !== ',' && text[at] !== '}') at += 1
      items.push(text.slice(from, at))
      continue
    }
    let item = ''
    let from = ++at
    for (; text[at] !== '"'; at++) {
      if (text[at] !== '\\') continue
      item += text.slice(from, at)
      from = ++at
    }
    items.push(item + text.slice(from, at++))
  }
  return items
}
