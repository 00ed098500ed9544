/**
 * Handles POST /commands/:name with a single JSON document. Forwards the command to the owner, and responds with its
 * outcome, or with 202 once the command is persisted and would survive a crash.
 *
 * The stored outcome is sent byte for byte, so a request that repeats an Idempotency-Key gets an identical body. If the
 * client disconnects, its request leaves the waiting room. A command that was already accepted is still processed, and
 * its outcome can be fetched later.
 *
 * Every write passes through this code, so it is minimal: a request needs one callback object and no promise.
 */
import type { FastifyReply } from 'fastify'
import { refuseNamedTenant } from '../admission/named-tenant.ts'
import { type Caller, type CommandAddress, leave, type Settled, type Taken } from '../../link/contract.ts'
import type { Sender } from '../../app/identify-caller.ts'
import { ioTimeout } from '../../std/async/io-timeout.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { parseTraceparent } from '../../std/net/traceparent.ts'
import { outcomePath, prepareOutcomeReply, preparePendingReply } from './responses.ts'
import { startBulkResponse } from '../bulk/bulk.ts'
import { bodyText } from '../../std/json/json-body.ts'
import { limitCodes, paceRefusal } from '../admission/refusal-pacer.ts'
import type { Edge } from '../edge.ts'
import type { NamedRequest } from './named-request-type.ts'
import { type Preference, readIdempotencyKey, readPrefer } from './headers.ts'
import { BulkBody } from '../bulk/bulk-body.ts'
import { resolvePrefix } from './prefix.ts'
import { reportProblem, sendProblem } from './problem-document.ts'

/** The error codes with which a healthy node refuses commands. They are not counted as command failures. */
const expectedRefusalCodes: ReadonlySet<string> = new Set(['overloaded', 'queue-full', 'queue-slow', 'key-blocked', 'stopping'])

/** A waiting request polls whether its client is connected, because an event listener would add overhead to every request. */
const connectedCheckMs = 250

export function postCommand(edge: Edge, request: NamedRequest, reply: FastifyReply, sender: Sender): void {
  const { headers } = request.raw
  const command = request.params.name
  const preference = readPrefer(headers['prefer'], edge.limits)
  edge.refuseWhenDraining()
  refuseNamedTenant(headers['headrace-tenant'], edge.link)
  const { body } = request
  if (body instanceof BulkBody) {
    // For an unknown command, one error response is better than the same error for every line.
    edge
      .checkCommand(command, sender)
      .then(() => startBulkResponse(edge, body, reply, { command, sender, preference }))
      .then((stream) => reply.send(stream))
      .catch((error: Error) => paceRefusal(error, () => void reply.send(error)))
    return
  }
  const id = readIdempotencyKey(headers['idempotency-key'])
  if (body === undefined) throw new HeadraceError('body-missing')
  const input = bodyText(body as Buffer, edge.jsonDepthMax)
  const { tenant, caller } = sender
  const prompt = preference.waitMs > 0
  const responder = new CommandResponder(edge, reply, { command, tenant, id }, preference)
  const traceparent = parseTraceparent(headers['traceparent'])
  const message = { command, id, tenant, caller, input, traceparent, patient: false, prompt, again: false, suspect: false }
  responder.wait(edge.link.take(message, responder))
}

class CommandResponder implements Caller {
  readonly #edge: Edge
  readonly #reply: FastifyReply
  readonly #address: CommandAddress
  readonly #preference: Preference
  #timer: NodeJS.Timeout | undefined
  #cancelPersistTimeout: (() => void) | undefined
  #routingValue: string | undefined
  #hasResponded = false

  constructor(edge: Edge, reply: FastifyReply, address: CommandAddress, preference: Preference) {
    this.#edge = edge
    this.#reply = reply
    this.#address = address
    this.#preference = preference
  }

  /** Waits for the outcome for as long as the client requested. After that, waits only until the command is persisted. */
  wait(handle: Taken): void {
    if (this.#hasResponded) return
    if (this.#preference.waitMs === 0) this.#persist(handle)
    else this.#waitFor(handle, this.#preference.waitMs)
  }

  /**
   * `endsAt` is on the monotonic clock. It is undefined until the first check, so that a short wait does not have to
   * read the clock.
   */
  #waitFor(handle: Taken, leftMs: number, endsAt?: number): void {
    this.#timer = setTimeout(
      () => {
        if (this.#reply.request.raw.socket?.destroyed === true) return leave(handle)
        if (leftMs <= connectedCheckMs) return this.#persist(handle)
        const now = performance.now()
        const end = endsAt ?? now + leftMs - connectedCheckMs
        this.#waitFor(handle, Math.max(1, Math.ceil(end - now)), end)
      },
      Math.min(leftMs, connectedCheckMs),
    )
  }

  #persist(handle: Taken): void {
    this.#cancelPersistTimeout = ioTimeout(this.#edge.limits.keepMsMax, () => this.refused(new HeadraceError('outcome-unknown')))
    this.#routingValue = handle.routingValue
    handle.keep()
  }

  settled(outcome: Settled): void {
    if (!this.#beginResponse()) return
    this.#edge.servedAt = performance.now()
    this.#reply.send(prepareOutcomeReply(this.#reply, outcome, outcome.status === 'failed' ? 500 : 200))
  }

  kept(): void {
    if (!this.#beginResponse()) return
    this.#edge.servedAt = performance.now()
    const pending = { ...this.#address, routingValue: this.#routingValue }
    this.#reply.header('location', outcomePath(resolvePrefix(this.#edge.prefix, this.#reply.request.url, 2), pending))
    this.#reply.send(preparePendingReply(this.#reply, pending))
  }

  refused(error: HeadraceError): void {
    if (!this.#beginResponse()) return
    const problem = reportProblem(error, this.#edge.log, 'a command failed', { command: this.#address.command })
    if (problem.status >= 500 && !expectedRefusalCodes.has(error.code)) this.#edge.recordCommandFailure()
    const isHeldBack = paceRefusal(error, () => void sendProblem(this.#reply, problem))
    // A refusal for too many lookups may name any command, even one that does not exist.
    if (isHeldBack && limitCodes.has(error.code) && error.details?.['of'] !== 'lookups')
      this.#edge.heldRefusals.add(1, this.#address.command, error.code)
  }

  /** Returns false if the client has already received a response, which means that the owner's reply came too late. */
  #beginResponse(): boolean {
    if (this.#hasResponded) return false
    this.#hasResponded = true
    clearTimeout(this.#timer)
    this.#cancelPersistTimeout?.()
    const { applied } = this.#preference
    if (applied !== undefined) this.#reply.header('preference-applied', applied)
    return true
  }
}
