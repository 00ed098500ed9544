/**
 * Thousands of watchers in one process, on raw sockets. Each watcher behaves like `EventSource`. It reconnects after
 * the last `retry` time, sends Last-Event-ID, and gives up on a response that is not a 200 event stream.
 */
import { connect, type Socket } from 'node:net'
import { afterTest } from '../support/apps.ts'

/** How many watchers connect at the same time when they start. More could overflow the backlog of the server's socket. */
const connectingMax = 500

export class Watcher {
  /** The data of every result that has arrived, over all streams. */
  readonly results: string[] = []
  /** The code of every `problem` event. */
  readonly problems: string[] = []
  /** The status line of the response that made the watcher give up. */
  refusal: string | null = null
  /** How many streams have begun. */
  streams = 0
  isOpen = false
  /** Resolves at the first result, or when the first connection has closed. */
  readonly started: Promise<void>
  readonly #nextUrl: () => string
  #onStarted = (): void => {}
  #socket: Socket | undefined
  #timer: NodeJS.Timeout | undefined
  #attempt = { host: '', startedAt: 0 }
  #retryMs = 3_000
  #lastEventId: string | undefined

  constructor(nextUrl: () => string) {
    this.#nextUrl = nextUrl
    this.started = new Promise((resolve) => {
      this.#onStarted = resolve
    })
    this.#connect()
  }

  /** Says what a watcher without a stream waits for. After a server's backlog has overflowed, TCP may pause for a minute. */
  get waitsFor(): string {
    const { host, startedAt } = this.#attempt
    if (this.#socket?.destroyed !== false) return `its next attempt, after ${this.streams} streams and the problem ${this.problems.at(-1)}`
    const what = this.#socket.connecting ? 'a connection' : `a response on port ${this.#socket.localPort}`
    return `${what} from ${host}, for ${Math.round(performance.now() - startedAt)} ms`
  }

  close(): void {
    clearTimeout(this.#timer)
    this.#socket?.removeAllListeners('close').destroy()
  }

  #connect(): void {
    const { host, hostname, port, pathname, search } = new URL(this.#nextUrl())
    const socket = connect(Number(port), hostname).setEncoding('latin1')
    this.#socket = socket
    this.#attempt = { host, startedAt: performance.now() }
    const resume = this.#lastEventId === undefined ? '' : `last-event-id: ${this.#lastEventId}\r\n`
    socket.write(`GET ${pathname}${search} HTTP/1.1\r\nhost: ${host}\r\naccept: text/event-stream\r\n${resume}\r\n`)
    let unread = ''
    socket.on('data', (text: string) => {
      unread += text
      if (!this.isOpen) unread = this.#readHead(unread)
      if (this.isOpen) unread = this.#readEvents(unread)
    })
    socket.on('error', () => {})
    socket.on('close', () => {
      this.isOpen = false
      this.#onStarted()
      if (this.refusal === null) this.#timer = setTimeout(() => this.#connect(), this.#retryMs)
    })
  }

  /** Returns the text after the head, with the head's last line break. Returns the whole text if the head is incomplete. */
  #readHead(text: string): string {
    const end = text.indexOf('\r\n\r\n')
    if (end === -1) return text
    if (/^HTTP\/1\.1 200 .*\r\ncontent-type: text\/event-stream/is.test(text.slice(0, end))) {
      this.isOpen = true
      this.streams++
    } else {
      this.refusal = text.slice(0, text.indexOf('\r\n'))
      this.#socket?.destroy()
    }
    return text.slice(end + 2)
  }

  /** Returns the text after the last complete event. */
  #readEvents(text: string): string {
    // Events contain no carriage return, so only the lines of the chunked encoding match.
    const events = text.replace(/\r\n[\da-f]+\r\n/gi, '').split('\n\n')
    const rest = events.pop() as string
    for (const event of events) {
      this.#retryMs = Number(/^retry: (\d+)$/m.exec(event)?.[1] ?? this.#retryMs)
      this.#lastEventId = /^id: (.*)$/m.exec(event)?.[1] ?? this.#lastEventId
      const data = /^data: (.*)$/m.exec(event)?.[1]
      if (data === undefined) continue
      if (/^event: problem$/m.test(event)) this.problems.push((JSON.parse(data) as { code: string }).code)
      else if (this.results.push(data) === 1) this.#onStarted()
    }
    return rest
  }
}

/** Starts watchers that run until the test ends. `urlOf` is called for each connection, with the watcher's index. */
export async function startWatchers(count: number, urlOf: (index: number) => string): Promise<Watcher[]> {
  const watchers: Watcher[] = []
  afterTest(() => closeWatchers(watchers))
  for (let index = 0; index < count; index++) {
    await watchers[index - connectingMax]?.started
    watchers.push(new Watcher(() => urlOf(index)))
  }
  await Promise.all(watchers.map(({ started }) => started))
  return watchers
}

export function closeWatchers(watchers: readonly Watcher[]): void {
  for (const watcher of watchers) watcher.close()
}
