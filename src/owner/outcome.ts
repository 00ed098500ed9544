/** Builds outcome documents. An outcome document is stored in home, and is returned to callers byte for byte. */
import type { Decision } from '../app/command.ts'
import { byTenant, routingPrefixOf } from '../app/routing.ts'
import type { Entry, OutcomeStatus, StoredOutcome } from '../home/contract.ts'
import { type ErrorCode, errorTable } from '../std/errors/error-table.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { errorMessage } from '../std/errors/thrown-values.ts'
import { digestOf } from '../std/hash.ts'
import { stringifyWithoutLoss } from '../std/json/lost-values.ts'
import { summarizeOutcome } from '../home/history-search.ts'

/** A scoped id is unique within home. The format is unambiguous, because command names and tenants contain no slash. */
export function scopedId(command: string, tenant: string, id: string): string {
  return `${command}/${tenant}/${id}`
}

export function callerId(scoped: string): string {
  return scoped.slice(scoped.indexOf('/', scoped.indexOf('/') + 1) + 1)
}

/**
 * Returns the prefix for the ids of a command's events and follow-ups. It leaves out the number in the scope of a
 * follow-up's id, because a flow that runs again after a failover has lost its commits gets other numbers.
 *
 * If a field selects the command's partition, callers may use one id in several partitions. The prefix then also
 * depends on the routing value, with which the key begins.
 */
export function derivedIdPrefix(
  { id, key, command, tenant, followUp }: Pick<Entry, 'id' | 'key' | 'command' | 'tenant'> & { readonly followUp?: object | undefined },
  partitionBy = byTenant,
): string {
  if (followUp !== undefined) return digestOf(scopedId(command, `${tenant} `, callerId(id)))
  return digestOf(partitionBy === byTenant ? id : `${id} ${routingPrefixOf(key)}`)
}

export function idReusedError({ id }: Pick<Entry, 'id'>): HeadraceError {
  return new HeadraceError(
    'id-reused',
    `The id ${callerId(id)} of command '${id.slice(0, id.indexOf('/'))}' was used before with another input. Use a new id for a new command.`,
  )
}

/** Throws 'result-invalid' when the result is not plain data, or the document is too large. */
export function outcomeOf(entry: Entry, decision: Decision, bytesMax: number): StoredOutcome {
  if (decision.accepted) {
    const result = resultText(entry, decision.result)
    checkSize(entry, result, bytesMax)
    return storedOutcome(entry, 'committed', `"result":${result}`)
  }
  const { code, detail } = decision
  const text = `"code":${JSON.stringify(code)}${detail === undefined ? '' : `,"detail":${JSON.stringify(String(detail))}`}`
  checkSize(entry, text, bytesMax)
  return storedOutcome(entry, 'rejected', text)
}

const cancelledOutcomes = new WeakSet<StoredOutcome>()

/** Builds the outcome of a follow-up that was cancelled after it had become a command. */
export function cancelledOutcome(entry: Entry): StoredOutcome {
  const outcome = storedOutcome(entry, 'rejected', '"code":"cancelled"')
  cancelledOutcomes.add(outcome)
  return outcome
}

/** A handler may reject with the same code, so only the outcomes of this owner's batches can be told apart. */
const isCancelledOutcome = (outcome: StoredOutcome): boolean => cancelledOutcomes.has(outcome)

/**
 * Builds the outcome of a failed command, using only the generic title from the error table. The original error of the
 * handler or database, which may contain statements and values, is in the dead letter at the command's position.
 */
export function failedOutcome(entry: Entry, code: ErrorCode): StoredOutcome {
  const detail = `${errorTable[code].title}. An operator can find the reason in the dead letter at position ${entry.position}.`
  return storedOutcome(entry, 'failed', `"code":"${code}","detail":${JSON.stringify(detail)}`)
}

function storedOutcome({ id, command, digest, position }: Entry, status: OutcomeStatus, rest: string): StoredOutcome {
  const body = `{"id":${JSON.stringify(callerId(id))},"command":"${command}","status":"${status}","position":${position},${rest}}`
  return { id, status, digest, body, position, at: Date.now() }
}

function resultText({ command }: Entry, result: unknown): string {
  try {
    return stringifyWithoutLoss(result) ?? 'null'
  } catch (error) {
    throw new HeadraceError('result-invalid', `The result of command '${command}' cannot be stored as JSON: ${errorMessage(error)}`)
  }
}

function checkSize({ command }: Entry, text: string, bytesMax: number): void {
  // A UTF-16 code unit takes at most three bytes in UTF-8, so most strings need not be measured.
  if (text.length * 3 <= bytesMax || Buffer.byteLength(text) <= bytesMax) return
  throw new HeadraceError(
    'result-invalid',
    `The result of command '${command}' has ${Buffer.byteLength(text)} bytes; resultBytesMax is ${bytesMax}.`,
  )
}

/** Returns the code with which a handler has rejected a follow-up, and null for every other outcome. */
export function followUpRejectionCode({ followUp }: Entry, outcome: StoredOutcome): string | null {
  if (followUp === undefined || outcome.status !== 'rejected' || isCancelledOutcome(outcome)) return null
  return summarizeOutcome(outcome).code ?? 'none'
}
