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
import { ioTimeout } from '../../std/async/io-timeout.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { parseTraceparent } from '../../std/net/traceparent.ts'
import { outcomePath, prepareOutcomeReply, preparePendingReply } from './responses.ts'
import { startBulkResponse } from '../bulk/bulk.ts'
import { bodyText } from '../../std/json/json-body.ts'
import type { Edge } from '../edge.ts'
import type { NamedRequest, Reply } from './request-reply.ts'
import { type Preference, readIdempotencyKey, readPrefer } from './headers.ts'
import { BulkBody } from '../bulk/request-body.ts'
import { resolvePrefix } from './prefix.ts'
import { reportProblem, sendProblem } from './problem-document.ts'

/** Refusals of a node that works as it should. */
const expectedRefusalCodes: ReadonlySet<string> = new Set(['overloaded', 'queue-full', 'queue-slow', 'key-blocked', 'stopping'])

/** How often a request that waits checks whether its client is still connected, in milliseconds. A listener would cost every request. */
const connectedCheckMs = 250

export function postCommand(edge: Edge, request: NamedRequest, reply: Reply, sender: Sender): void {
  const { headers } = request.raw
  const command = request.params.name
  const preference = readPrefer(headers['prefer'], edge.limits)
  edge.refuseWhenDraining()
  refuseNamedTenant(headers['headrace-tenant'], edge.link)
  const { body } = request
  if (body instanceof BulkBody) {
    // One answer is better than the same problem for every line.
    edge
      .checkCommand(command, sender)
      .then(() => startBulkResponse(edge, body, reply, { command, sender, preference }))
      .then((stream) => reply.send(stream))
      .catch((error: Error) => reply.send(error))
    return
  }
  const id = readIdempotencyKey(headers['idempotency-key'])
  if (body === undefined) throw new HeadraceError('body-missing')
  const input = bodyText(body as Buffer, edge.jsonDepthMax)
  const { tenant, caller } = sender
  const prompt = preference.waitMs > 0
  // The throttle comes last, because only the owner's response brings back the credit that a request takes.
  const refusal = prompt ? edge.throttle.checkRefusal(command, tenant) : null
  if (refusal !== null) {
    sendProblem(reply, refusal.problem, refusal.text)
    return
  }
  const responder = new CommandResponder(edge, reply, { command, tenant, id }, preference)
  const traceparent = parseTraceparent(headers['traceparent'])
  const message = { command, id, tenant, caller, input, traceparent, patient: false, prompt, again: false, suspect: false }
  responder.wait(edge.link.take(message, responder))
}

class CommandResponder implements Caller {
  readonly #edge: Edge
  readonly #reply: Reply
  readonly #address: CommandAddress
  readonly #preference: Preference
  #timer: NodeJS.Timeout | undefined
  #cancelPersistTimeout: (() => void) | undefined
  #hasResponded = false

  constructor(edge: Edge, reply: Reply, address: CommandAddress, preference: Preference) {
    this.#edge = edge
    this.#reply = reply
    this.#address = address
    this.#preference = preference
  }

  /** Waits for the outcome as long as the client wants, and then for no more than that the command is kept. */
  wait(handle: Taken): void {
    if (this.#hasResponded) return
    if (this.#preference.waitMs === 0) this.#persist(handle)
    else this.#waitFor(handle, this.#preference.waitMs)
  }

  /** `endsAt` is on the monotonic clock, which is not read before the first check. */
  #waitFor(handle: Taken, leftMs: number, endsAt?: number): void {
    this.#timer = setTimeout(
      () => {
        if (leftMs <= connectedCheckMs || this.#reply.request.raw.socket?.destroyed === true) return this.#persist(handle)
        const now = performance.now()
        const end = endsAt ?? now + leftMs - connectedCheckMs
        this.#waitFor(handle, Math.max(1, Math.ceil(end - now)), end)
      },
      Math.min(leftMs, connectedCheckMs),
    )
  }

  #persist(handle: Taken): void {
    this.#cancelPersistTimeout = ioTimeout(this.#edge.limits.keepMsMax, () => this.refused(new HeadraceError('outcome-unknown')))
    handle.keep()
  }

  settled(outcome: Settled): void {
    if (!this.#beginResponse()) return
    this.#reply.send(prepareOutcomeReply(this.#reply, outcome, outcome.status === 'failed' ? 500 : 200))
  }

  kept(): void {
    if (!this.#beginResponse()) return
    const { command, id } = this.#address
    this.#reply.header('location', outcomePath(resolvePrefix(this.#edge.prefix, this.#reply.request.url, 2), command, id))
    this.#reply.send(preparePendingReply(this.#reply, command, id))
  }

  refused(error: HeadraceError): void {
    if (!this.#beginResponse(error)) return
    const problem = reportProblem(error, this.#edge.log, 'a command failed', { command: this.#address.command })
    if (problem.status >= 500 && !expectedRefusalCodes.has(error.code)) this.#edge.recordCommandFailure()
    sendProblem(this.#reply, problem)
  }

  /** False when the client has its answer: the owner comes too late. */
  #beginResponse(error: HeadraceError | null = null): boolean {
    if (this.#hasResponded) return false
    this.#hasResponded = true
    clearTimeout(this.#timer)
    this.#cancelPersistTimeout?.()
    const { applied, waitMs } = this.#preference
    if (waitMs > 0) this.#edge.throttle.recordResult(this.#address.command, this.#address.tenant, error)
    if (applied !== undefined) this.#reply.header('preference-applied', applied)
    return true
  }
}
