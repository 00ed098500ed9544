/** What operators ask that only the owner of home can answer. */
import type { Home } from '../home/contract.ts'
import type { Operations, OwnerOperationName } from '../link/contract.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { shared } from '../std/async/single-flight.ts'
import { listOf } from './backlog/blocked-keys.ts'
import type { Loop } from './loop.ts'
import type { EventRelay } from './command-queue/event-relay.ts'
import type { Redrives } from './backlog/redrives.ts'
import type { Troubles } from './health/health-checks.ts'
import type { Waiting } from './backlog/backlog.ts'

/** What only the node around an owner can tell. */
export type Services = Omit<Required<Operations>, OwnerOperationName | 'status' | 'readiness' | 'vitals'>

/** The answers where nobody tells. */
export const noServices: Services = {
  metrics: async () => '',
  openapi: async () => '{}',
  databases: async () => [],
  nodes: async () => [],
  drain: async () => {},
  reached: async () => {},
}

interface Operated {
  readonly home: Home
  readonly waiting: Waiting
  readonly loop: Pick<Loop, 'betweenBatches'>
  readonly redrives: Redrives
  readonly relay: EventRelay
  readonly troubles: Troubles
}

export function ownerOperations({
  home,
  waiting,
  loop,
  redrives,
  relay,
  troubles,
}: Operated): Pick<Required<Operations>, OwnerOperationName> {
  const unknown = (position: number): never => {
    throw new HeadraceError('dead-letter-unknown', `There is no dead letter at position ${position}. List them: headrace dlq ls.`)
  }
  const unknownEvent = (position: number): never => {
    throw new HeadraceError('dead-letter-unknown', `There is no dead event at position ${position}. List them: headrace dlq ls --events.`)
  }
  return {
    deadLetters: (options) => home.deadLetters(options),
    deadLetter: async (position) => (await home.deadLetter(position)) ?? unknown(position),
    redrive: async (position) => ((await redrives.one(position)) ?? unknown(position)).known,
    redriveMany: (letters) => redrives.step(letters),
    drop: (position) =>
      loop.betweenBatches(async () => {
        const { key, blocked } = (await home.drop(position)) ?? unknown(position)
        waiting.load.raised(1)
        if (blocked) waiting.dropped(key)
      }),
    blockedKeys: async () => listOf(waiting.blocked()),
    troubles: shared(() => troubles.findings()),
    deadEvents: (options) => home.deadEvents(options),
    redriveEvent: async (position) => {
      if (!(await relay.redrive(position))) unknownEvent(position)
    },
    dropEvent: async (position) => {
      if (!(await home.dropEvent(position))) unknownEvent(position)
      waiting.load.deadEvents -= 1
    },
  }
}
