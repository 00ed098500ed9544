/**
 * The smallest PostgreSQL client that the ceiling can use. It needs a server that trusts its user, prepares every
 * statement once, and ends the process on any error.
 */
import { once } from 'node:events'
import net from 'node:net'

type Value = number | readonly (string | number)[]
export type Statement = readonly [sql: string, ...values: Value[]]
export type Rows = string[][]

/** Sends the statements in one write, and resolves with the rows of each. It need not wait for earlier calls. */
export type Send = (statements: readonly Statement[]) => Promise<Rows[]>

const protocolVersion = 196_608

const int16 = (value: number): Buffer => Buffer.from([value >> 8, value & 255])
const text = (value: string): Buffer => Buffer.from(`${value}\0`)

function int32(value: number): Buffer {
  const bytes = Buffer.allocUnsafe(4)
  bytes.writeInt32BE(value)
  return bytes
}

function message(type: string, ...parts: Buffer[]): Buffer {
  const body = Buffer.concat(parts)
  return Buffer.concat([Buffer.from(type), int32(body.length + 4), body])
}

function parameter(value: Value): Buffer[] {
  const bytes = Buffer.from(typeof value === 'number' ? `${value}` : `{${JSON.stringify(value).slice(1, -1)}}`)
  return [int32(bytes.length), bytes]
}

function readRow(bytes: Buffer, start: number, end: number): string[] {
  const row: string[] = []
  for (let at = start; at < end;) {
    const length = bytes.readInt32BE(at)
    row.push(bytes.toString('latin1', at + 4, at + 4 + length))
    at += 4 + length
  }
  return row
}

export async function connect(url: URL): Promise<Send> {
  const socket = net.connect({ host: url.hostname, port: Number(url.port), noDelay: true })
  const waiting: ((results: Rows[]) => void)[] = []
  let [results, rows, unread]: [Rows[], Rows, Buffer] = [[], [], Buffer.alloc(0)]
  socket.on('data', (chunk: Buffer) => {
    const bytes = unread.length > 0 ? Buffer.concat([unread, chunk]) : chunk
    let at = 0
    while (bytes.length - at >= 5) {
      const end = at + 1 + bytes.readInt32BE(at + 1)
      if (end > bytes.length) break
      const type = String.fromCharCode(bytes[at] as number)
      if (type === 'D') rows.push(readRow(bytes, at + 7, end))
      else if (type === 'C') results.push(rows)
      else if (type === 'E') throw new Error(bytes.toString('latin1', at, end))
      else if (type === 'Z') waiting.shift()?.(results)
      if (type === 'C') rows = []
      if (type === 'Z') results = []
      at = end
    }
    unread = bytes.subarray(at)
  })
  await once(socket, 'connect')
  socket.write(message('', int32(protocolVersion), ...['user', url.username, 'database', url.pathname.slice(1), ''].map(text)))
  await new Promise((resolve) => waiting.push(resolve))

  const names = new Map<string, Buffer>()
  return (statements) => {
    const messages: Buffer[] = []
    for (const [sql, ...values] of statements) {
      let name = names.get(sql)
      if (name === undefined) {
        name = text(`s${names.size}`)
        names.set(sql, name)
        messages.push(message('P', name, text(sql), int16(0)))
      }
      messages.push(message('B', text(''), name, int16(0), int16(values.length), ...values.flatMap(parameter), int16(0)))
      messages.push(message('E', text(''), int32(0)))
    }
    socket.write(Buffer.concat([...messages, message('S')]))
    return new Promise((resolve) => waiting.push(resolve))
  }
}
