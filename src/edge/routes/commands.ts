/**
 * POST /commands/:name with one JSON document: sends the command on and answers
 * with its outcome, or with 202 once it would survive a crash.
 *
 * The stored outcome goes out byte for byte, so a repeated Idempotency-Key
 * gets the same bytes. When the client has gone, its wait ends and it no longer
 * counts as a caller. The command goes on, and its outcome can be asked for.
 *
 * This is the way of every write, so it is bare: one object that the owner calls
 * back, and no promise.
 */
import { refuseNamedTenant } from '../../deprecated/edge/tenant.ts'
import type { Caller, CommandAddress, Sender, Settled, Taken } from '../../link/contract.ts'
import { answerLimit } from '../../std/async/io-timeout.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { traceparentIn } from '../../std/net/traceparent.ts'
import { outcomePath, outcomeReply, pendingReply } from './responses.ts'
import { answerBulk } from '../bulk/bulk.ts'
import { bodyText } from '../../std/json/json-body.ts'
import type { Edge } from '../edge.ts'
import type { NamedRequest, Reply } from './exchange.ts'
import { type Preference, readIdempotencyKey, readPrefer } from './headers.ts'
import { LineBody } from '../bulk/request-body.ts'
import { prefixIn } from './prefix.ts'
import { reported, sendProblem } from './problem-document.ts'

/** Refusals of a node that works as it should. */
const noFailures: ReadonlySet<string> = new Set(['overloaded', 'queue-full', 'queue-slow', 'key-blocked', 'stopping'])

/** How often a request that waits checks whether its client is still connected, in milliseconds. A listener would cost every request. */
const connectedCheckMs = 250

export function postCommand(edge: Edge, request: NamedRequest, reply: Reply, sender: Sender): void {
  const { headers } = request.raw
  const command = request.params.name
  const preference = readPrefer(headers['prefer'], edge.limits)
  edge.refuseWhenDraining()
  refuseNamedTenant(headers['headrace-tenant'], edge.link)
  const { body } = request
  if (body instanceof LineBody) {
    // One answer is better than the same problem for every line.
    edge
      .checkCommand(command, sender)
      .then(() => answerBulk(edge, body, reply, { command, sender, preference }))
      .then((answer) => reply.send(answer))
      .catch((error: Error) => reply.send(error))
    return
  }
  const id = readIdempotencyKey(headers['idempotency-key'])
  if (body === undefined) throw new HeadraceError('body-missing')
  const input = bodyText(body as Buffer, edge.jsonDepthMax)
  const { tenant, caller } = sender
  const prompt = preference.waitMs > 0
  // The throttle comes last, because only the owner's response brings back the credit that a request takes.
  const refusal = prompt ? edge.throttle.refusal(command, tenant) : null
  if (refusal !== null) {
    sendProblem(reply, refusal.problem, refusal.text)
    return
  }
  const answer = new Answer(edge, reply, { command, tenant, id }, preference)
  const traceparent = traceparentIn(headers['traceparent'])
  const message = { command, id, tenant, caller, input, traceparent, patient: false, prompt, again: false, suspect: false }
  answer.wait(edge.link.take(message, answer))
}

class Answer implements Caller {
  readonly #edge: Edge
  readonly #reply: Reply
  readonly #address: CommandAddress
  readonly #preference: Preference
  #timer: NodeJS.Timeout | undefined
  #endKeeping: (() => void) | undefined
  #given = false

  constructor(edge: Edge, reply: Reply, address: CommandAddress, preference: Preference) {
    this.#edge = edge
    this.#reply = reply
    this.#address = address
    this.#preference = preference
  }

  /** Waits for the outcome as long as the client wants, and then for no more than that the command is kept. */
  wait(taken: Taken): void {
    if (this.#given) return
    if (this.#preference.waitMs === 0) this.#keep(taken)
    else this.#waitFor(taken, this.#preference.waitMs)
  }

  /** `endsAt` is on the monotonic clock, which is not read before the first check. */
  #waitFor(taken: Taken, leftMs: number, endsAt?: number): void {
    this.#timer = setTimeout(
      () => {
        if (leftMs <= connectedCheckMs || this.#reply.request.raw.socket?.destroyed === true) return this.#keep(taken)
        const now = performance.now()
        const end = endsAt ?? now + leftMs - connectedCheckMs
        this.#waitFor(taken, Math.max(1, Math.ceil(end - now)), end)
      },
      Math.min(leftMs, connectedCheckMs),
    )
  }

  #keep(taken: Taken): void {
    this.#endKeeping = answerLimit(this.#edge.limits.keepMsMax, () => this.refused(new HeadraceError('outcome-unknown')))
    taken.keep()
  }

  settled(outcome: Settled): void {
    if (!this.#begin()) return
    this.#reply.send(outcomeReply(this.#reply, outcome, outcome.status === 'failed' ? 500 : 200))
  }

  kept(): void {
    if (!this.#begin()) return
    const { command, id } = this.#address
    this.#reply.header('location', outcomePath(prefixIn(this.#edge.prefix, this.#reply.request.url, 2), command, id))
    this.#reply.send(pendingReply(this.#reply, command, id))
  }

  refused(error: HeadraceError): void {
    if (!this.#begin(error)) return
    const problem = reported(error, this.#edge.log, 'a command failed', { command: this.#address.command })
    if (problem.status >= 500 && !noFailures.has(error.code)) this.#edge.commandFailed()
    sendProblem(this.#reply, problem)
  }

  /** False when the client has its answer: the owner comes too late. */
  #begin(error: HeadraceError | null = null): boolean {
    if (this.#given) return false
    this.#given = true
    clearTimeout(this.#timer)
    this.#endKeeping?.()
    const { applied, waitMs } = this.#preference
    if (waitMs > 0) this.#edge.throttle.heard(this.#address.command, this.#address.tenant, error)
    if (applied !== undefined) this.#reply.header('preference-applied', applied)
    return true
  }
}
