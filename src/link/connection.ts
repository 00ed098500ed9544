/** The owner's end of the link to one edge. */
import type { Socket } from 'node:net'
import { type Deferred, deferred } from '../std/deferred.ts'
import { HeadraceError } from '../std/errors.ts'
import { Numbered } from '../std/numbered.ts'
import { errorMessage, isInstance } from '../std/thrown.ts'
import { within } from '../std/within.ts'
import type { Caller, CommandMessage, Link, Operations, Settled, Taken } from './contract.ts'
import { broken, fitsFrame, type Frame, FrameReader, FrameWriter, textBytesMax } from './frames.ts'
import { Outlet } from './outlet.ts'
import { answeredAsText, commandFlags, errorText, linkVersion, nobody, signOfLife, statuses, toEdge, toOwner } from './protocol.ts'

/** Longest wait for the newest figures of another edge, in milliseconds. */
const figuresMsMax = 500
/** An edge that sends hears something in return after so long, in milliseconds. */
const muteMsMax = 1_000

/** What callers ask, between their commands. The rest is asked by operators, and may take longer than a schema. */
const ofCallers: ReadonlySet<string> = new Set(['ask', 'identify', 'outcome', 'awaitOutcome'])

/**
 * Sees what is handed to the owner: schemas and keys of the app run then, and
 * may never return. `client` names an edge, and `number` what it sent; both are
 * the same when the edge sends it again to the next owner.
 */
export interface CheckWatch {
  checks(client: number, numbers: readonly number[]): void
  /** The next of them has its turn, and all of its time: that of a command, if it is one. */
  next?(command: string | null): void
  checked(): void
  /** Whether what is checked alone keeps its name after an `await`. */
  readonly follows?: boolean
}

let checkedNow: readonly [client: number, numbers: readonly number[]] | null = null

/** Names to the watch what is checked, and then again what was: a check may need the keys of commands that wait in front. */
export function checking<T>(watch: CheckWatch | undefined, client: number, numbers: readonly number[], check: () => T): T {
  const before = checkedNow
  // Those of one message have their names already.
  if (before?.[0] === client && numbers.every((number) => before[1].includes(number))) return check()
  checkedNow = [client, numbers]
  watch?.checks(client, numbers)
  try {
    return check()
  } finally {
    checkedNow = before
    if (before === null) watch?.checked()
    else watch?.checks(...before)
  }
}

/** What was under way when the last owner ended. */
export interface PastMessages {
  /** In its batch: 'suspect'. Handed to it at that moment: 'doubted' among others, and 'guilty' alone. */
  verdict(client: number, number: number): 'suspect' | 'doubted' | 'guilty' | null
}

export interface ConnectionParts {
  readonly link: Link
  /** What the app is, as JSON. */
  readonly description: string
  readonly watch?: CheckWatch
  readonly past?: PastMessages
  /** The other ends are nodes, not edges of this one. */
  readonly toNodes?: boolean
}

/** Something that an edge sent, and waits for. */
interface Heard {
  readonly number: number
  /** Its name, if it is one. */
  readonly command: string | null
  /** Whether it may have been checked by the last owner. */
  readonly mayBeOld: boolean
  readonly isOfCaller: boolean
  start(suspect: boolean): void
  refused(error: HeadraceError): void
}

export class Connection {
  readonly #socket: Socket
  readonly #outlet: Outlet
  readonly #parts: ConnectionParts
  readonly #reader = new FrameReader()
  readonly #frames = new FrameWriter()
  /** What the owner has and has not answered, for those that may still say something about it. */
  readonly #open = new Numbered<RemoteCaller | AbortController>()
  readonly #allFigures: () => Promise<string>
  #client: number | null = null
  #flushing = false
  #toldAt = performance.now()
  /** What this edge told last of what it counts, and what it is asked for. */
  #figures = '[]'
  #newFigures: Deferred<string> | null = null
  #paused = false

  constructor(socket: Socket, parts: ConnectionParts, allFigures: () => Promise<string>) {
    this.#socket = socket
    this.#outlet = new Outlet(socket)
    this.#parts = parts
    this.#allFigures = allFigures
    socket.on('error', () => {})
    socket.on('data', (chunk: Buffer) => {
      try {
        for (const frame of this.#reader.read(chunk)) this.#hear(frame)
      } catch {
        socket.destroy()
      }
      // Over a slow way, one input may take longer than an edge waits for a sign of life.
      if (this.#frames.empty && performance.now() - this.#toldAt >= muteMsMax) this.answered(nobody, toEdge.answered, '')
    })
    socket.on('close', () => {
      const open = [...this.#open]
      this.#open.clear()
      for (const each of open) {
        if (each instanceof AbortController) each.abort()
        // Else it counts as a caller for as long as its command waits.
        else each.taken?.keep()
      }
    })
  }

  #hear(frame: Frame): void {
    const heard: Heard[] = []
    while (!frame.ended) {
      const kind = frame.number()
      if (this.#client === null) this.#welcome(kind, frame)
      else if (kind === toOwner.command) heard.push(new RemoteCaller(this, this.#parts.link, frame))
      else if (kind === toOwner.request) {
        const request = new RemoteRequest(this, frame)
        if (request.method === signOfLife) this.answered(request.number, toEdge.answered, '')
        else heard.push(request)
      } else {
        // What follows may speak of what came before it.
        this.#start(heard.splice(0))
        this.#hearOther(kind, frame)
      }
    }
    this.#start(heard)
  }

  #welcome(kind: number, frame: Frame): void {
    if (kind !== toOwner.hello || frame.number() !== linkVersion) throw broken('no greeting of this version')
    this.#client = frame.number()
    this.#frames.begin(toEdge.welcome)
    this.#frames.text(this.#parts.description)
    this.#schedule()
  }

  #hearOther(kind: number, frame: Frame): void {
    if (kind === toOwner.figures) {
      this.#figures = frame.text()
      this.#newFigures?.resolve(this.#figures)
      this.#newFigures = null
      return
    }
    if (kind !== toOwner.keep && kind !== toOwner.cancel) throw broken(`a message of kind ${kind}`)
    const open = this.#open.get(frame.number())
    if (open instanceof AbortController) open.abort()
    else open?.taken?.keep()
  }

  #start(heard: readonly Heard[]): void {
    if (heard.length === 0 || this.#paused) return
    const { watch, past } = this.#parts
    const client = this.#client as number
    const together: Heard[] = []
    for (const each of heard) {
      const verdict = past?.verdict(client, each.number) ?? (watch?.follows === true && each.mayBeOld ? 'doubted' : null)
      if (verdict === null && each.isOfCaller) together.push(each)
      else if (verdict === 'guilty')
        each.refused(new HeadraceError('handler-failed', 'The process of the app ended while it checked this input. Nothing was applied.'))
      else {
        // Alone, so that it is known by its name if it ends this process, too; and after those before it.
        this.#startAll(together.splice(0), watch, false)
        this.#startAll([each], each.isOfCaller ? watch : undefined, verdict === 'suspect')
      }
    }
    this.#startAll(together, watch, false)
  }

  #startAll(heard: readonly Heard[], watch: CheckWatch | undefined, suspect: boolean): void {
    if (heard.length === 0) return
    const numbers = heard.map(({ number }) => number)
    checking(watch, this.#client as number, numbers, () => {
      for (const each of heard) {
        watch?.next?.(each.command)
        each.start(suspect)
      }
    })
  }

  get client(): number {
    return this.#client ?? 0
  }

  get isToNode(): boolean {
    return this.#parts.toNodes === true
  }

  /** Remembers what the edge may still speak of. */
  opened(number: number, open: RemoteCaller | AbortController): void {
    this.#open.add(number, open)
  }

  settled(number: number, { status, body }: Settled): void {
    this.#open.take(number)
    this.#frames.begin(toEdge.settled)
    this.#frames.number(number)
    this.#frames.number(statuses.indexOf(status))
    this.#frames.text(body)
    this.#schedule()
  }

  kept(number: number): void {
    this.#open.take(number)
    this.#frames.begin(toEdge.kept)
    this.#frames.number(number)
    this.#schedule()
  }

  answered(number: number, kind: typeof toEdge.answered | typeof toEdge.refused, text: string): void {
    this.#open.take(number)
    if (this.#paused && kind === toEdge.refused) return
    this.#frames.begin(kind)
    this.#frames.number(number)
    this.#frames.text(text)
    this.#schedule()
  }

  /** Answers what an edge asks. */
  async call(method: string, given: readonly unknown[], signal: AbortSignal): Promise<unknown> {
    const { link } = this.#parts
    if (method === 'outcome') return link.outcome(...(given as Parameters<Link['outcome']>))
    if (method === 'awaitOutcome') return link.awaitOutcome(given[0] as Parameters<Link['awaitOutcome']>[0], signal)
    if (method === 'identify') return link.identify(given[0] as Parameters<Link['identify']>[0])
    if (method === 'ask') return link.ask(given[0] as Parameters<Link['ask']>[0], signal)
    if (method === 'metrics') return this.#allFigures()
    if (!Object.hasOwn(link.operations, method)) throw broken(`a request for ${JSON.stringify(method.slice(0, 64))}`)
    return (link.operations[method as keyof Operations] as (...given: readonly unknown[]) => Promise<unknown>)(...given)
  }

  /** What this edge counts, as a JSON list: as it told last when it is busy, since counters that go back look like a new start. */
  figures(): Promise<string> {
    if (this.#newFigures === null) {
      this.#newFigures = deferred()
      this.#frames.begin(toEdge.tellFigures)
      this.#schedule()
    }
    return within(this.#newFigures.promise, figuresMsMax, () => this.#figures)
  }

  #schedule(): void {
    if (this.#flushing) return
    this.#flushing = true
    setImmediate(() => this.flush())
  }

  flush(): void {
    this.#flushing = false
    if (this.#frames.empty) return
    this.#toldAt = performance.now()
    this.#outlet.write(this.#frames.take())
  }

  /** Takes nothing more, and refuses nothing: what has no answer is left to the next owner. */
  pause(): void {
    this.#paused = true
  }

  end(): void {
    this.flush()
    this.#outlet.end()
  }

  /** Tells nothing more: the next owner is asked again. */
  drop(): void {
    this.#socket.destroy()
  }
}

/** A caller of an edge, as the owner sees it. */
export class RemoteCaller implements Caller, Heard {
  readonly number: number
  taken: Taken | null = null
  readonly #connection: Connection
  readonly #link: Link
  readonly #message: CommandMessage

  constructor(connection: Connection, link: Link, frame: Frame) {
    this.#connection = connection
    this.#link = link
    this.number = frame.number()
    const flags = frame.number()
    this.#message = {
      command: frame.text(),
      id: frame.text(),
      tenant: frame.text(),
      caller: frame.text(),
      input: frame.text(),
      traceparent: frame.text() || undefined,
      patient: (flags & commandFlags.patient) !== 0,
      prompt: (flags & commandFlags.prompt) !== 0,
      again: (flags & commandFlags.again) !== 0,
      suspect: (flags & commandFlags.suspect) !== 0,
    }
  }

  get sent(): readonly [client: number, number: number] {
    return [this.#connection.client, this.number]
  }

  get command(): string {
    return this.#message.command
  }

  get mayBeOld(): boolean {
    return this.#message.again
  }

  get isOfCaller(): boolean {
    return true
  }

  get isNode(): boolean {
    return this.#connection.isToNode
  }

  start(suspect: boolean): void {
    this.#connection.opened(this.number, this)
    this.taken = this.#link.take(suspect ? { ...this.#message, suspect } : this.#message, this)
  }

  settled(outcome: Settled): void {
    this.#connection.settled(this.number, outcome)
  }

  kept(): void {
    this.#connection.kept(this.number)
  }

  refused(error: HeadraceError): void {
    this.#connection.answered(this.number, toEdge.refused, errorText(error))
  }
}

class RemoteRequest implements Heard {
  readonly number: number
  readonly method: string
  readonly command = null
  readonly #connection: Connection
  readonly #given: readonly unknown[]

  constructor(connection: Connection, frame: Frame) {
    this.#connection = connection
    this.number = frame.number()
    this.method = frame.text()
    const given: unknown = JSON.parse(frame.text())
    if (!Array.isArray(given)) throw broken('a request without its arguments')
    this.#given = given
  }

  get mayBeOld(): boolean {
    return this.method === 'ask'
  }

  get isOfCaller(): boolean {
    return ofCallers.has(this.method)
  }

  start(): void {
    const gone = new AbortController()
    this.#connection.opened(this.number, gone)
    this.#connection.call(this.method, this.#given, gone.signal).then(
      (answer) => this.#answer(answer),
      (error: unknown) => this.refused(error as HeadraceError),
    )
  }

  /** An answer that the edge would take for garbage is refused, or the edge would ask for it again. */
  #answer(answer: unknown): void {
    let text: string
    try {
      text = answeredAsText.has(this.method) ? String(answer) : (JSON.stringify(answer) ?? '')
    } catch (error) {
      this.refused(isInstance(error, RangeError) ? tooLarge() : new HeadraceError('internal', errorMessage(error)))
      return
    }
    if (!fitsFrame(text)) this.refused(tooLarge())
    else this.#connection.answered(this.number, toEdge.answered, text)
  }

  refused(error: HeadraceError): void {
    this.#connection.answered(this.number, toEdge.refused, errorText(error))
  }
}

const tooLarge = (): HeadraceError =>
  new HeadraceError('message-too-large', `The answer has more than ${textBytesMax} bytes. Ask for less at a time.`)
