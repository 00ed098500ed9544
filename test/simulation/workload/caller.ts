/** Simulated HTTP callers. Each caller sends one request at a time, and retries it on random nodes until it gets a response. */
import type { Random } from '../../../dist/std/random.js'
import { type HttpResponse, type Request, send } from '../http.ts'
import type { Node } from '../node.ts'
import type { Command, Rule } from '../rules/rule.ts'
import type { Event, Process, World } from '../world.ts'

const responseMsMax = 35_000
/** The maximum time that a caller stays idle unless it is woken for a fault, in milliseconds. Idle time is cheap to simulate. */
const idleMsMax = 20_000
/** The maximum time between waking a caller and its next request, in milliseconds. */
const wakeMsMax = 40

/**
 * One kind of request that a caller can make. Each request gets a separate random generator, so leaving out one request
 * does not change the other requests.
 */
export type Action = (caller: Caller, id: string, random: Random) => Promise<void>

export interface Workload {
  readonly world: World
  readonly nodes: readonly Node[]
  readonly rules: Required<Rule>
  /** The actions from which callers choose at random. An action that is listed several times is chosen more often. */
  readonly mix: readonly Action[]
  readonly hasLiveQueries: boolean
}

/** A request that is in flight. */
interface Attempt {
  readonly description: string
  readonly target: Node
  readonly sentAt: number
}

export class Caller {
  readonly world: World
  readonly rules: Required<Rule>
  readonly hasLiveQueries: boolean
  readonly name: string
  readonly process: Process
  readonly #workload: Workload
  /** The nodes to which this caller may send requests. */
  nodes: readonly Node[]
  node: Node
  /** A description of what the caller is waiting for, or null once the caller has received all of its responses. */
  waitsFor: string | null = null
  readonly attempts = new Set<Attempt>()
  #ended = false
  #idleTimer: Event | null = null
  /** The number of accepted commands whose outcomes the caller is still polling for. */
  #background = 0

  constructor(workload: Workload, number: number) {
    this.#workload = workload
    this.world = workload.world
    this.rules = workload.rules
    this.hasLiveQueries = workload.hasLiveQueries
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

  /** Wakes the caller with a probability of one half. Called just before a fault, so that the fault hits requests in flight. */
  wakeSoon(): void {
    if (this.process.random.chance(0.5)) this.#wake(this.process.random.int(wakeMsMax))
  }

  /** Stops the caller from sending new requests. */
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

  /**
   * Makes the caller send its requests only to the other nodes. Its requests in flight to the avoided node are excluded
   * from the check of waiting times.
   */
  avoidNode(node: Node): void {
    this.nodes = this.nodes.filter((each) => each !== node)
    for (const each of this.attempts) if (each.target === node) this.attempts.delete(each)
    if (this.node === node) this.node = this.process.random.pick(this.nodes)
  }

  /** Tracks work that continues in the background while the caller sends further requests. */
  trackBackground(work: Promise<void>): void {
    this.#background += 1
    void work.then(() => {
      this.#background -= 1
    })
  }

  /** Sends a request once, without retrying. */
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

  /**
   * Resends the same request, to the same node or another node, until it succeeds. Returns null after status 500, which
   * must never occur.
   */
  async sendWithRetry(request: Request, random: Random): Promise<HttpResponse | null> {
    const { method, url, headers } = request
    this.waitsFor = `${method} ${url} ${headers?.['idempotency-key'] ?? ''}`
    for (;;) {
      const { node } = this
      const response = await this.send(request, node)
      if (response !== null && response.status < 300) return response
      if (response === null) this.world.log(`${this.name} has no response from ${node.name} for ${this.waitsFor}`)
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

  /** Reports the outcome of a command to the rules. `body` is the outcome as the node sent it, and contains the counter value. */
  recordOutcome(command: Command, body: string): void {
    const { status, result } = JSON.parse(body) as { readonly status: string; readonly result: number }
    if (status === 'committed') {
      this.world.log(`${this.name} receives the result that ${command.id} is number ${result}`)
      this.rules.resultReturned(command, result)
    } else this.world.reportViolation('no-surprise', `${command.id}: ${body}`)
  }
}
