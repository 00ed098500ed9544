/**
 * Parses server-sent events (HTML Living Standard, "Interpreting an event stream"). A chunk may end anywhere, even
 * inside a character. Each chunk is scanned only once, so the time is linear in the size of an event.
 */
export interface StreamEvent {
  readonly type: string
  readonly data: string
  /** Only the event's own id. Undefined if it has none. */
  readonly id: string | undefined
}

export class EventStreamParser {
  /** The reconnection delay that the server has last requested, or null if it has requested none. */
  retryMs: number | null = null
  readonly #decoder = new TextDecoder()
  #line = ''
  #endedWithCr = false
  #type = ''
  #id: string | undefined
  #data: string | null = null

  get bufferedLength(): number {
    return this.#line.length + (this.#data?.length ?? 0)
  }

  /** Returns the events that `chunk` completes. */
  push(chunk: Uint8Array | string): StreamEvent[] {
    const text = typeof chunk === 'string' ? chunk : this.#decoder.decode(chunk, { stream: true })
    if (text === '') return []
    const lines = text.slice(this.#endedWithCr && text.startsWith('\n') ? 1 : 0).split(/\r\n?|\n/)
    this.#endedWithCr = text.endsWith('\r')
    lines[0] = this.#line + lines[0]
    this.#line = lines.pop() ?? ''
    const events: StreamEvent[] = []
    for (const line of lines) {
      if (line !== '') {
        this.#readField(line)
        continue
      }
      if (this.#data !== null) events.push({ type: this.#type || 'message', data: this.#data, id: this.#id })
      this.#id = undefined
      this.#type = ''
      this.#data = null
    }
    return events
  }

  #readField(line: string): void {
    const [name = ''] = line.split(':', 1)
    const value = line.slice(name.length + (line[name.length + 1] === ' ' ? 2 : 1))
    if (name === 'data') this.#data = this.#data === null ? value : `${this.#data}\n${value}`
    else if (name === 'event') this.#type = value
    else if (name === 'id') this.#id = value
    else if (name === 'retry' && /^\d+$/.test(value)) this.retryMs = Number(value)
  }
}
