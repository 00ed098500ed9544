/** Callers over HTTP: each sends one request after the other, to any node, until it has its answer. */
import type { Random } from '../../../dist/std/random.js'
import { type HttpResponse, type Request, send } from '../http.ts'
import type { Node } from '../node.ts'
import type { Command, Rule } from '../rules/rule.ts'
import type { Event, Process, World } from '../world.ts'

const responseMsMax = 35_000
/** How long a caller rests when nothing goes wrong, in milliseconds: an idle second costs little. */
const idleMsMax = 20_000
/** Within this time after it was stirred it sends something, in milliseconds. */
const wakeMsMax = 40

/** One kind of request. Its chance is its own, so that other requests stay the same when one is left out. */
export type Action = (caller: Caller, id: string, random: Random) => Promise<void>

export interface Workload {
  readonly world: World
  readonly nodes: readonly Node[]
  readonly rules: Required<Rule>
  /** What callers do; what they do often stands there often. */
  readonly mix: readonly Action[]
}

/** A request that is under way. */
interface Attempt {
  readonly description: string
  readonly target: Node
  readonly sentAt: number
}

export class Caller {
  readonly world: World
  readonly rules: Required<Rule>
  readonly name: string
  readonly process: Process
  readonly #workload: Workload
  /** Those that may be asked. */
  nodes: readonly Node[]
  node: Node
  /** What it waits for; null once it has all its answers. */
  waitsFor: string | null = null
  readonly attempts = new Set<Attempt>()
  #ended = false
  #idleTimer: Event | null = null
  /** Accepted commands whose outcome it still asks for. */
  #background = 0

  constructor(workload: Workload, number: number) {
    this.#workload = workload
    this.world = workload.world
    this.rules = workload.rules
    this.nodes = workload.nodes
    this.name = `c${number}`
    this.process = this.world.newProcess(this.name, `10.0.1.${number}`)
    this.node = this.nodes[number % this.nodes.length] as Node
  }

  async run(): Promise<void> {
    this.waitsFor = 'its next request'
    for (let n = 1; !this.#ended; n++) {
      const id = `${this.name}.${n}`
      const random = this.world.fork(id)
      const action = random.pick(this.#workload.mix)
      if (this.world.shouldRun(id)) await action(this, id, random)
      if (random.chance(0.1)) this.node = random.pick(this.nodes)
      await this.#idle(random.int(random.chance(0.5) ? 10 : idleMsMax))
    }
    while (this.#background > 0) await this.world.sleep(50)
    this.waitsFor = null
  }

  #idle(ms: number): Promise<void> {
    return new Promise((resolve) => {
      this.#idleTimer = this.world.schedule(ms, this.process, () => {
        this.#idleTimer = null
        resolve()
      })
    })
  }

  /** Something is about to go wrong: it is to meet requests that are under way. */
  wakeSoon(): void {
    if (this.process.random.chance(0.5)) this.#wake(this.process.random.int(wakeMsMax))
  }

  /** It sends nothing new. */
  end(): void {
    this.#ended = true
    this.#wake(0)
  }

  #wake(ms: number): void {
    const idleTimer = this.#idleTimer
    if (idleTimer === null) return
    idleTimer.isActive = false
    this.#idleTimer = this.world.schedule(ms, this.process, idleTimer.run)
  }

  /** It asks the other nodes from now on, and what it has asked this one does not count. */
  avoidNode(node: Node): void {
    this.nodes = this.nodes.filter((each) => each !== node)
    for (const each of this.attempts) if (each.target === node) this.attempts.delete(each)
    if (this.node === node) this.node = this.process.random.pick(this.nodes)
  }

  /** What is asked for while the caller goes on. */
  trackBackground(work: Promise<void>): void {
    this.#background += 1
    void work.then(() => {
      this.#background -= 1
    })
  }

  /** One try. */
  async send(request: Request, node: Node, timeoutMs = responseMsMax): Promise<HttpResponse | null> {
    const description = `${request.method} ${request.url} of ${this.name}`
    const attempt: Attempt = { description, target: node, sentAt: this.world.now }
    this.attempts.add(attempt)
    const response = await send(this.process, node, request, timeoutMs, (_, { name }, faultFreeMs) =>
      this.rules.waited(`${description} at ${name}`, faultFreeMs),
    )
    this.attempts.delete(attempt)
    return response
  }

  /** Until there is an answer: the same request, to this node or another. Null after an error that must not be. */
  async sendWithRetry(request: Request, random: Random): Promise<HttpResponse | null> {
    const { method, url, headers } = request
    this.waitsFor = `${method} ${url} ${headers?.['idempotency-key'] ?? ''}`
    for (;;) {
      const { node } = this
      const response = await this.send(request, node)
      if (response !== null && response.status < 300) return response
      if (response === null) this.world.log(`${this.name} has no answer of ${node.name} for ${this.waitsFor}`)
      else {
        this.world.log(`${node.name} refuses ${this.waitsFor} of ${this.name}: ${response.status}`)
        const isExpected = response.status === 404 || response.status === 429 || response.status > 500
        if (!isExpected) this.world.reportViolation('no-surprise', `${this.waitsFor}: ${response.status} ${response.body}`)
        if (response.status === 500) return null
      }
      if (random.chance(0.7)) this.node = random.pick(this.nodes)
      await this.world.sleep(20 + random.int(200))
    }
  }

  /** The outcome of a command as it was sent: how high the counter was. */
  recordOutcome(command: Command, body: string): void {
    const { status, result } = JSON.parse(body) as { readonly status: string; readonly result: number }
    if (status === 'committed') {
      this.world.log(`${this.name} hears that ${command.id} is number ${result}`)
      this.rules.resultReturned(command, result)
    } else this.world.reportViolation('no-surprise', `${command.id}: ${body}`)
  }
}
