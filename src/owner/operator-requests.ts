/** The operator requests that only the owner of home can serve. Those about its history and its health go to its observer. */
import type { Home } from '../home/contract.ts'
import type { Operations, OwnerOperationName } from '../link/contract.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { listBlockedKeys } from './backlog/blocked-keys.ts'
import type { BatchLoop } from './batch-loop.ts'
import type { EventRelay } from './command-queue/event-relay.ts'
import type { Redrives } from './backlog/redrives.ts'
import type { FollowUps } from './follow-ups/follow-ups.ts'
import type { FollowUpInspection } from './follow-ups/inspect.ts'
import type { Backlog } from './backlog/backlog.ts'
import type { ObserverOperations } from './observer.ts'

/** The requests, such as metrics and draining, that the owner's node implements. */
export type Services = Omit<Operations, OwnerOperationName | 'status' | 'readiness' | 'vitals'>

/** The defaults for the requests that the node does not provide. */
export const noServices: Services = {
  metrics: async () => '',
  openapi: async () => '{}',
  databases: async () => [],
  componentAttention: async () => [],
  actOnComponents: async () => [],
  nodes: async () => [],
  drain: async () => {},
  reached: async () => {},
  partitions: async () => throwNoPartitions(),
  routes: async () => throwNoPartitions(),
  partitionStatus: async () => throwNoPartitions(),
}

function throwNoPartitions(): never {
  throw new HeadraceError('route-unknown', 'The app has no partitions.')
}

export const unknownEventError = (position: number): HeadraceError =>
  new HeadraceError('dead-letter-unknown', `There is no dead event at position ${position}. List them: headrace dlq ls --events.`)

interface OperationsDependencies {
  readonly home: Home
  readonly backlog: Backlog
  readonly loop: Pick<BatchLoop, 'betweenBatches'>
  readonly redrives: Redrives
  readonly relay: EventRelay
  readonly followUps: FollowUps
  readonly inspection: FollowUpInspection
  readonly findNamed: Operations['findNamed']
}

export function ownerOperations({
  home,
  backlog,
  loop,
  redrives,
  relay,
  followUps,
  inspection,
  findNamed,
}: OperationsDependencies): Pick<Operations, Exclude<OwnerOperationName, keyof ObserverOperations>> {
  const throwUnknown = (position: number): never => {
    throw new HeadraceError('dead-letter-unknown', `There is no dead letter at position ${position}. List them: headrace dlq ls.`)
  }
  return {
    deadLetters: (options) => home.deadLetters(options),
    deadLetter: async (position) => (await home.deadLetter(position)) ?? throwUnknown(position),
    redrive: async (position) => ((await redrives.redriveOne(position)) ?? throwUnknown(position)).known,
    redriveMany: (deadLetters) => redrives.redrivePage(deadLetters),
    drop: (position, diedAt) =>
      loop.betweenBatches(async () => {
        const deadLetter = await home.deadLetter(position)
        if (typeof diedAt === 'number' && deadLetter?.diedAt !== diedAt) throwUnknown(position)
        const followUp = deadLetter?.followUp
        const { key, blocked } = (await home.drop(position)) ?? throwUnknown(position)
        backlog.admission.deadLettersRemoved()
        if (blocked) backlog.unblockKey(key)
        if (followUp !== undefined) followUps.deleted(followUp.number)
        // Follow-ups may be waiting for the number of dead letters to fall below its limit.
        backlog.wake()
      }),
    blockedKeys: async () => listBlockedKeys(backlog.blocked()),
    homeCounts: async () => ({ ...(await home.counts()), heldKeys: backlog.heldKeyCount }),
    followUps: (filter) => inspection.list(filter),
    followUp: (ref) => inspection.show(ref),
    cancelFollowUp: (ref) => inspection.cancel(ref),
    retryFollowUp: (ref) => inspection.retry(ref),
    giveUpFollowUp: (ref) => inspection.giveUp(ref),
    allowPerform: () => inspection.allowPerform(),
    deliver: async (page) => (followUps.crossPartition ?? throwNoPartitions()).receive(page),
    findNamed,
    agenda: (filter) => inspection.agenda(filter),
    deadEvents: (options) => home.deadEvents(options),
    redriveEvent: async (position) => {
      if (!(await relay.redrive(position))) throw unknownEventError(position)
    },
    dropEvent: async (position) => {
      if (!(await home.dropEvent(position))) throw unknownEventError(position)
    },
  }
}
