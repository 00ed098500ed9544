/**
 * Generates the commands that the crash tests send, and records the replies to them.
 *
 * Each sender sends its next command only after the previous command is acknowledged. A command is acknowledged by its
 * outcome or, if it was enqueued, by the confirmation that it is durable. When the process dies, every command without
 * an outcome is resent to the next process with the same id, as a real client would do.
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { ErrorCode } from '../../src/std/errors/error-table.ts'
import type { DeadLetter } from '../../src/home/contract.ts'
import { pause } from '../../src/std/async/backoff.ts'
import type { Random } from '../../src/std/random.ts'
import type { Reply, AppProcess, Submission } from './process.ts'
import { world } from './world.ts'

export interface LoadShape {
  readonly senders: number
  readonly commandsPerSender: number
  /**
   * The fraction of commands that are enqueued, so that the sender waits only until they are durable. For all other
   * commands, the sender waits for the outcome.
   */
  readonly enqueued: number
  /** The fraction of commands that are poisoned, which means that their handler throws until `heal` is called. */
  readonly poisoned: number
  /**
   * The fraction of commands that declare `tables`. A batch sends its writes together with the commit only if it
   * contains no other kind of command. Default: one third.
   */
  readonly tables?: number
}

/**
 * The error codes that the node may return instead of an outcome while a fault is injected. Any other error is reported
 * as an invariant violation.
 */
export interface Refusals {
  /** After this error, the client waits briefly and resends the command to the same process. */
  readonly later?: ErrorCode
  /** After this error, the client resends the command to the process that starts next. */
  readonly next?: ErrorCode
}

export interface SentCommand {
  readonly submission: Submission
  readonly key: string
  readonly sender: string
  readonly number: number
  readonly enqueued: boolean
  readonly poisoned: boolean
  /** True if the process confirmed that the command is persisted and would survive a crash. */
  durable: boolean
  /** The first outcome that was received for the command, or null if none has arrived. */
  body: string | null
  /** Outcomes that were received later and are not byte-for-byte identical to the first outcome. */
  readonly others: string[]
  /** Unexpected errors that were received instead of an outcome. */
  readonly errors: string[]
  redriven: boolean
}

interface Sender {
  readonly commands: readonly SentCommand[]
  next: number
}

/** The polling interval while waiting for outcomes, in milliseconds. */
const roundMs = 20
/**
 * The longest time without any reply while replies are pending, in milliseconds. A busy machine replies slowly, but it
 * never stops replying for this long.
 */
const silentMsMax = 20_000
/** How long a client waits after a refusal before it resends the command, in milliseconds. */
const resendDelayMs = 20

export class Load {
  readonly sent: readonly SentCommand[]
  /** The invariant violations that were observed while the node was running. */
  readonly broken: string[] = []
  /** The number of times that a command was refused with a transient error. */
  refused = 0
  readonly #refusals: Refusals
  readonly #senders: readonly Sender[]
  /** The keys that a poisoned command (a command whose handler always throws) will block. */
  readonly #blocked: ReadonlySet<string>
  /** The commands whose reply from the current process is still pending. */
  #open = new Map<SentCommand, Promise<void>>()
  #lastReplyAt = 0

  constructor(random: Random, shape: LoadShape, refusals: Refusals = {}) {
    this.#refusals = refusals
    const drawn = Array.from({ length: shape.senders }, (_, index) => commandsOf(random.fork(`sender ${index}`), `s${index}`, shape))
    this.#blocked = new Set(drawn.flat().flatMap(({ poisoned, submission, key }) => (poisoned && blocks(submission.command) ? [key] : [])))
    // Enqueue the commands of blocked keys, so that no sender waits for their outcomes. These keys stay blocked until the end of the test.
    this.#senders = drawn.map((commands) => ({
      commands: commands.map((sent) => (this.#blocked.has(sent.key) ? { ...sent, enqueued: true } : sent)),
      next: 0,
    }))
    this.sent = this.#senders.flatMap(({ commands }) => commands)
  }

  /** The number of commands that have an outcome or were confirmed as durable. */
  get acknowledged(): number {
    return this.sent.filter(({ body, durable }) => body !== null || durable).length
  }

  /** Sends commands until all senders have finished or the process has exited. */
  async drive(process: AppProcess): Promise<void> {
    this.#open = new Map()
    for (const { commands, next } of this.#senders) {
      for (const sent of commands.slice(0, next)) if (sent.body === null) this.#wait(sent, process.submit(sent.submission))
    }
    await Promise.all(this.#senders.map((sender) => this.#send(process, sender)))
  }

  /**
   * Completes all commands. Returns early if the process exits. The steps are:
   * 1. Wait for the outcomes of all keys that are not blocked.
   * 2. Call `heal`, so that the poisoned handlers stop throwing, and redrive the dead letters that block a key.
   * 3. Resend every command, to receive its outcome once more.
   * 4. Drop some of the dead letters.
   */
  async finish(process: AppProcess, dataDir: string): Promise<void> {
    await this.#healthyKeysAreDone(process)
    if (process.exit !== null) return
    heal(dataDir)
    await this.#redriveAll(process)
    await Promise.all(this.sent.map(async (sent) => this.#recordReply(sent, await process.submit(sent.submission))))
    if (process.exit !== null) return
    for (const [index, { position }] of (await this.#dead(process)).entries())
      if (index % 2 === 0) await this.#nullIfExited(process, process.request({ do: 'drop', position }))
  }

  async #send(process: AppProcess, sender: Sender): Promise<void> {
    for (let sent = sender.commands[sender.next]; sent !== undefined; sent = sender.commands[sender.next]) {
      if (sent.enqueued) {
        const { durable, reply } = process.enqueue(sent.submission)
        this.#wait(sent, reply)
        if (await durable) sent.durable = true
        else if (!this.#isRefused(await reply, this.#refusals.later)) return
      } else {
        const reply = await process.submit(sent.submission)
        this.#recordReply(sent, reply)
        if (reply === 'lost' || this.#isRefused(reply, this.#refusals.next)) return
      }
      if (sent.durable || sent.body !== null || sent.errors.length > 0) sender.next += 1
      else await pause(resendDelayMs)
    }
  }

  #isRefused(reply: Reply, code: ErrorCode | undefined): boolean {
    return reply !== 'lost' && 'error' in reply && reply.error === code
  }

  #wait(sent: SentCommand, reply: Promise<Reply>): void {
    const waiting: Promise<void> = reply.then((received) => {
      this.#recordReply(sent, received)
      if (this.#open.get(sent) === waiting) this.#open.delete(sent)
    })
    this.#open.set(sent, waiting)
  }

  #recordReply(sent: SentCommand, reply: Reply): void {
    this.#lastReplyAt = performance.now()
    if (reply === 'lost' || 'answer' in reply || this.#isRefused(reply, this.#refusals.next)) return
    if (this.#isRefused(reply, this.#refusals.later)) this.#recordRefusal(sent, reply as Reply & { readonly error: string })
    else if ('error' in reply) sent.errors.push(`${reply.error}: ${reply.message}`)
    else if (sent.body === null) sent.body = reply.outcome
    else if (sent.body !== reply.outcome) sent.others.push(reply.outcome)
  }

  /** Counts a transient refusal, and checks that the node has stored nothing of the refused command. */
  #recordRefusal(
    { submission: { id }, durable }: SentCommand,
    { error, known }: { readonly error: string; readonly known?: string },
  ): void {
    this.refused += 1
    if (durable) this.broken.push(`1 acknowledged is durable: ${id} was said to be safe, and then refused with ${error}`)
    else if (known !== 'unknown')
      this.broken.push(`7 bounds everywhere: ${id} was refused with ${error}, and the node answers that it is ${known}`)
  }

  async #healthyKeysAreDone(process: AppProcess): Promise<void> {
    const healthy = [...this.#open].filter(([sent]) => !this.#blocked.has(sent.key))
    const end = Promise.race([Promise.all(healthy.map(([, reply]) => reply)), process.ended])
    const isOver = end.then(() => true)
    for (this.#lastReplyAt = performance.now(); !(await Promise.race([isOver, pause(roundMs).then(() => false)]));) {
      if (!this.#isSilent) continue
      const late = healthy.filter(([sent]) => this.#open.has(sent)).length
      this.broken.push(
        `9 a poisoned key harms only itself: ${late} commands of other keys have no outcome, and none came for ${silentMsMax} ms`,
      )
      return
    }
  }

  get #isSilent(): boolean {
    return performance.now() - this.#lastReplyAt > silentMsMax
  }

  async #redriveAll(process: AppProcess): Promise<void> {
    const byId = new Map(this.sent.map((sent) => [`${sent.submission.command}/default/${sent.submission.id}`, sent]))
    for (this.#lastReplyAt = performance.now(); process.exit === null;) {
      const blocking = (await this.#dead(process)).filter((deadLetter) => deadLetter.blocks)
      if (blocking.length === 0 && this.#open.size === 0) return
      if (this.#isSilent) {
        const waiting = [...this.#open.keys()].map(({ submission }) => submission.id)
        this.broken.push(
          `1 acknowledged is durable: ${waiting.join(', ')} have no outcome after every blocking dead letter was redriven, and none came for ${silentMsMax} ms`,
        )
        return
      }
      for (const { id, position } of blocking) {
        const sent = byId.get(id)
        if (sent === undefined) throw new Error(`The dead letter ${id} was never sent`)
        // The command is already a dead letter, but the reply with its failed outcome may still be in flight.
        await this.#open.get(sent)
        sent.redriven = true
        sent.body = null
        await this.#nullIfExited(process, process.request({ do: 'redrive', position }))
        this.#wait(sent, process.submit(sent.submission))
      }
      await Promise.race([Promise.all(this.#open.values()), pause(roundMs)])
    }
  }

  async #dead(process: AppProcess): Promise<DeadLetter[]> {
    return ((await this.#nullIfExited(process, process.request({ do: 'dead' }))) ?? []) as DeadLetter[]
  }

  /** Returns the result of the request, or null if the request failed after the process exited. Any other failure is rethrown. */
  async #nullIfExited(process: AppProcess, request: Promise<unknown>): Promise<unknown> {
    try {
      return await request
    } catch (error) {
      if (process.exit !== null) return null
      throw error
    }
  }
}

/** Creates a flag file that makes the handlers of poisoned commands stop throwing. */
export function heal(dataDir: string): void {
  writeFileSync(join(dataDir, 'healed'), '')
}

function blocks(command: string): boolean {
  return command.startsWith('order.reserve') || command.startsWith('wallet.grant')
}

function commandsOf(random: Random, sender: string, shape: LoadShape): SentCommand[] {
  const forms = random.fork('forms')
  return Array.from({ length: shape.commandsPerSender }, (_, number) => {
    const poisoned = random.chance(shape.poisoned)
    const { command, input, key } = random.chance(0.75) ? purchase(random, poisoned) : credit(random, poisoned)
    const form = forms.chance(shape.tables ?? 1 / 3) ? '-tables' : ''
    return {
      submission: { command: command + form, input: { ...input, sender, number }, id: `${sender}-${number}` },
      key,
      sender,
      number,
      enqueued: random.chance(shape.enqueued),
      poisoned,
      durable: false,
      body: null,
      others: [],
      errors: [],
      redriven: false,
    }
  })
}

function purchase(random: Random, poisoned: boolean): { command: string; input: object; key: string } {
  const sku = random.pick(world.skus)
  const poison = poisoned ? { poison: random.pick(['decide', 'save']) } : {}
  return {
    command: poisoned && random.chance(0.5) ? 'order.reserve' : random.pick(['order.buy', 'order.buy', 'order.reserve']),
    input: { sku, buyer: random.pick(world.buyers), units: random.between(1, 5), ...poison },
    key: sku,
  }
}

function credit(random: Random, poisoned: boolean): { command: string; input: object; key: string } {
  const buyer = random.pick(world.buyers)
  const poison = poisoned ? { poison: 'run' } : {}
  return {
    command: random.pick(['wallet.credit', 'wallet.grant']),
    input: { buyer, money: random.between(1, world.creditMax + 10), ...poison },
    key: `wallet:${buyer}`,
  }
}
