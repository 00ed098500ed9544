/** The owner's end of the link to one edge. */
import type { Socket } from 'node:net'
import { type Deferred, deferred } from '../std/async/deferred.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { Numbered } from '../std/collections/sequence-map.ts'
import { within } from '../std/async/timeout.ts'
import { type CheckWatch, checking, type PastMessages } from './validation-tracker.ts'
import { carriageOf, isOperation, isRequest, type Link, type Settled } from './contract.ts'
import { broken, type Frame, FrameReader, FrameWriter } from './frames.ts'
import { type Heard, RemoteCaller, RemoteRequest, type WayBack } from './inbound-calls.ts'
import { Outlet } from './reply-writer.ts'
import { operate, request } from './forward.ts'
import { linkVersion, nobody, signOfLife, statuses, toEdge, toOwner } from './protocol.ts'

/** Longest wait for the newest figures of another edge, in milliseconds. */
const figuresMsMax = 500
/** An edge that sends hears something in return after so long, in milliseconds. */
const muteMsMax = 400

export interface ConnectionParts {
  readonly link: Link
  /** What the app is, as JSON. */
  readonly description: string
  readonly watch?: CheckWatch
  readonly past?: PastMessages
  /** The other ends are nodes, not edges of this one. */
  readonly toNodes?: boolean
}

export class Connection implements WayBack {
  readonly #socket: Socket
  readonly #outlet: Outlet
  readonly #parts: ConnectionParts
  readonly #reader = new FrameReader()
  readonly #frames = new FrameWriter()
  /** What the owner has and has not answered, for those that may still say something about it. */
  readonly #open = new Numbered<RemoteCaller | AbortController>()
  readonly #allFigures: () => Promise<string>
  readonly #greeted: () => void
  #client: number | null = null
  #flushing = false
  #toldAt = performance.now()
  /** What this edge told last of what it counts, and what it is asked for. */
  #figures = '[]'
  #newFigures: Deferred<string> | null = null
  #paused = false

  constructor(socket: Socket, parts: ConnectionParts, allFigures: () => Promise<string>, greeted: () => void) {
    this.#socket = socket
    this.#outlet = new Outlet(socket)
    this.#parts = parts
    this.#allFigures = allFigures
    this.#greeted = greeted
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
        const asked = new RemoteRequest(this, frame)
        if (asked.method === signOfLife) this.answered(asked.number, toEdge.answered, '')
        else heard.push(asked)
      } else {
        // What follows may speak of what came before it.
        this.#start(heard.splice(0))
        this.#hearOther(kind, frame)
      }
    }
    this.#start(heard)
  }

  #welcome(kind: number, frame: Frame): void {
    if (kind !== toOwner.hello || frame.number() !== linkVersion) throw broken('a greeting that is missing or from a different version')
    this.#client = frame.number()
    this.#greeted()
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
        each.refused(new HeadraceError('handler-failed', "The app's process died while it validated this input."))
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

  async call(method: string, given: readonly unknown[], signal: AbortSignal): Promise<unknown> {
    const { link } = this.#parts
    if (isRequest(method)) return request(link, method, given[0], carriageOf[method].abortable ? signal : undefined)
    if (!isOperation(method)) throw broken(`a request for ${JSON.stringify(method.slice(0, 64))}`)
    return method === 'metrics' ? this.#allFigures() : operate(link, method, given)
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
