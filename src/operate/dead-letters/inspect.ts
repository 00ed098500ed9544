/**
 * What an operator may see of dead letters, dead events and blocked keys, and do with them. The admin routes serve an
 * inspection of the owner. The command line inspects a node through these routes, or reads a data directory.
 */
import type { DeadLetter } from '../../home/contract.ts'
import type { FollowUpOrigin } from '../../home/follow-up-contract.ts'
import type { DeadItem } from '../../components/queue/outbox/feed-contract.ts'
import { errorPattern } from '../../std/errors/error-pattern.ts'
import type { Operations } from '../../link/contract.ts'

/** `id` is the id that the caller sent, and `caller` and `input` are parsed JSON. */
export interface DeadLetterDocument extends Omit<DeadLetter, 'caller' | 'input' | 'followUp'> {
  /** The caller's identity, or null if the command had none. */
  readonly caller: unknown
  readonly input: unknown
  /** Present if the app itself sent the command. `performed` is the parsed result of `perform`, if a call has succeeded. */
  readonly followUp?: (Omit<FollowUpOrigin, 'performed'> & { readonly performed?: unknown }) | undefined
}

export type Page = Parameters<Operations['deadLetters']>[0]

export interface DeadLetterPage {
  readonly deadLetters: DeadLetterDocument[]
  readonly more: boolean
}

export type Action = 'redrive' | 'drop'

export interface ActionResult {
  readonly position: number
  readonly done: Action
  /** Says why a dead letter was dropped instead of redriven. */
  readonly message?: string
}

/** A method that takes a position throws 'dead-letter-unknown'. */
export interface DeadLetterInspection extends Pick<Operations, 'redriveMany'> {
  list(page: Page): Promise<DeadLetterPage>
  show(position: number): Promise<DeadLetterDocument>
  act(action: Action, position: number): Promise<ActionResult>
  listEvents(page: Page): Promise<{ deadEvents: readonly DeadItem[]; more: boolean }>
  actOnEvent(action: Action, position: number): Promise<ActionResult>
}

/** The part of an inspection that needs no running node. */
export type DeadLetterReader = Pick<DeadLetterInspection, 'list' | 'show' | 'listEvents'>

export function readDeadLetters(store: Pick<Operations, 'deadLetters' | 'deadLetter' | 'deadEvents'>): DeadLetterReader {
  return {
    async list(page) {
      const found = await store.deadLetters(page)
      // The owner does not report whether the byte limit cut the page short, so any page with dead letters may be followed by more.
      return { deadLetters: found.map(documentOf), more: page.bytesMax === undefined ? found.length === page.limit : found.length > 0 }
    },
    show: async (position) => documentOf(await store.deadLetter(position)),
    async listEvents(page) {
      const deadEvents = await store.deadEvents(page)
      return { deadEvents, more: deadEvents.length === page.limit }
    },
  }
}

export function inspectDeadLetters(operations: Operations): DeadLetterInspection & Pick<Operations, 'blockedKeys'> {
  return {
    ...readDeadLetters(operations),
    async act(done, position) {
      const reusedState = await operations[done](position)
      if (done === 'drop' || reusedState === undefined) return { position, done }
      const state = reusedState === 'decided' ? 'already has an outcome' : 'is still queued'
      const message = `A command with the same id was resent and ${state}. An id is applied only once, so the dead letter was dropped instead of redriven.`
      return { position, done: 'drop', message }
    },
    actOnEvent: (done, position) => operations[`${done}Event`](position).then(() => ({ position, done })),
    redriveMany: operations.redriveMany,
    blockedKeys: operations.blockedKeys,
  }
}

/** Home stores an id as command/tenant/id, which makes it unique across all commands and tenants. */
export const callerIdOf = (storedId: string): string => storedId.split('/').slice(2).join('/')

function documentOf(deadLetter: DeadLetter): DeadLetterDocument {
  const id = callerIdOf(deadLetter.id)
  const caller: unknown = deadLetter.caller === '' ? null : JSON.parse(deadLetter.caller)
  const document = { ...deadLetter, id, caller, input: JSON.parse(deadLetter.input) as unknown }
  const { followUp } = deadLetter
  if (followUp?.performed === undefined) return document
  return { ...document, followUp: { ...followUp, performed: JSON.parse(followUp.performed) as unknown } }
}

export interface DeadLetterFilter {
  readonly command?: string | undefined
  /** Matches an error code, or a part of the message or of its pattern (see `errorPattern`). */
  readonly error?: string | undefined
}

export function matchesFilter(deadLetter: DeadLetterDocument, { command, error }: DeadLetterFilter): boolean {
  if (command !== undefined && deadLetter.command !== command) return false
  return error === undefined || deadLetter.code === error || deadLetter.message.includes(error) || errorPattern(deadLetter).includes(error)
}

/** The size of a page is limited too, because the owner reads a whole page at once, including all inputs. */
const firstPageSize = 100
const pageSizeMax = 1_000
const pageCharactersMax = 4 * 1024 ** 2

/** Yields every dead letter after the given position, oldest first. */
export async function* iterateDeadLetters(list: DeadLetterReader['list'], after = 0): AsyncGenerator<DeadLetterDocument> {
  let [position, limit] = [after, firstPageSize]
  for (;;) {
    const page = await list({ after: position, limit, bytesMax: pageCharactersMax })
    yield* page.deadLetters
    const last = page.deadLetters.at(-1)
    if (!page.more || last === undefined) return
    position = last.position
    // The reader of a data directory limits only the number of dead letters.
    limit = Math.min(pageSizeMax, Math.ceil((limit * pageCharactersMax) / JSON.stringify(page).length))
  }
}

export async function listMatching({ list }: DeadLetterReader, filter: DeadLetterFilter, page: Page): Promise<DeadLetterPage> {
  if (filter.command === undefined && filter.error === undefined) return list(page)
  const deadLetters: DeadLetterDocument[] = []
  for await (const deadLetter of iterateDeadLetters(list, page.after)) {
    if (!matchesFilter(deadLetter, filter)) continue
    if (deadLetters.length === page.limit) return { deadLetters, more: true }
    deadLetters.push(deadLetter)
  }
  return { deadLetters, more: false }
}

interface ErrorGroup {
  readonly code: string
  /** The pattern that the error messages of these dead letters share, with # in place of ids and numbers. */
  readonly error: string
  count: number
  blocking: number
  readonly commands: Map<string, number>
  /** The position of the group's first dead letter. */
  readonly first: number
  firstDiedAt: number
  lastDiedAt: number
}

export interface ErrorGroups {
  /** The most frequent error is first. */
  readonly groups: readonly ErrorGroup[]
  /** Includes the dead letters that have no group because `groupsMax` was reached. */
  readonly matching: number
}

const groupsMax = 10_000

export async function groupByError(
  deadLetters: AsyncIterable<DeadLetterDocument> | Iterable<DeadLetterDocument>,
  filter: DeadLetterFilter,
): Promise<ErrorGroups> {
  const groups = new Map<string, ErrorGroup>()
  let matching = 0
  for await (const deadLetter of deadLetters) {
    if (!matchesFilter(deadLetter, filter)) continue
    matching += 1
    const { code, command, position: first, diedAt, blocks } = deadLetter
    const pattern = errorPattern(deadLetter)
    const name = `${code} ${pattern}`
    const times = { firstDiedAt: diedAt, lastDiedAt: diedAt }
    if (!groups.has(name) && groups.size < groupsMax)
      groups.set(name, { code, error: pattern, count: 0, blocking: 0, commands: new Map(), first, ...times })
    const group = groups.get(name)
    if (group === undefined) continue
    group.count += 1
    if (blocks) group.blocking += 1
    group.commands.set(command, (group.commands.get(command) ?? 0) + 1)
    group.firstDiedAt = Math.min(group.firstDiedAt, diedAt)
    group.lastDiedAt = Math.max(group.lastDiedAt, diedAt)
  }
  return { groups: [...groups.values()].sort((a, b) => b.count - a.count), matching }
}
