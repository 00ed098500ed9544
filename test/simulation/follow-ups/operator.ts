/** An operator who redrives the dead letters of tasks, and retries or gives up failing calls, through any node. */
import type { Operations } from '../../../dist/link/contract.js'
import type { Random } from '../../../dist/std/random.js'
import { HeadraceError } from '../../../dist/std/errors/errors.js'
import type { SimulationContext } from '../faults/fault.ts'
import { errorText } from '../world.ts'
import type { SeenDeadLetter } from './trace.ts'

const pauseMsMax = 2_000

/** The operator adds to this record before each action, because a request that fails may still take effect. */
export interface OperatorRecord {
  readonly deadLetters: SeenDeadLetter[]
  readonly retriedIds: Set<string>
  readonly givenUpIds: Set<string>
}

/** Visits the nodes until the history ends. */
export function startOperator({ world, nodes, outside }: SimulationContext, record: OperatorRecord): void {
  const handleFailingCall = async (operations: Operations, random: Random): Promise<void> => {
    const list = await operations.followUps({ after: 0, limit: 20, command: random.pick([undefined, 'task.fallback', 'task.blocking']) })
    const [failing] = random.shuffle(list?.followUps.filter(({ lastFailure }) => lastFailure !== null) ?? [])
    if (failing === undefined) return
    const [operation, ids] = random.chance(0.5)
      ? (['retryFollowUp', record.retriedIds] as const)
      : (['giveUpFollowUp', record.givenUpIds] as const)
    world.log(`the operator calls ${operation} for ${failing.id}`)
    ids.add(failing.id)
    await operations[operation]?.({ number: failing.number })
  }
  const visit = async (operations: Operations, random: Random): Promise<void> => {
    if (random.chance(0.5)) await handleFailingCall(operations, random).catch(failed)
    const deadLetters = (await operations.deadLetters({ after: 0, limit: 100 })).filter(({ command }) => command.startsWith('task.'))
    if (deadLetters.length === 0) return
    for (const each of deadLetters) record.deadLetters.push({ ...each, id: each.id.slice(each.id.lastIndexOf('/') + 1) })
    world.log(`the operator redrives ${deadLetters.map(({ id }) => id).join(', ')}`)
    if (random.chance(0.5)) await operations.redriveMany(deadLetters.map(({ position, diedAt }) => ({ position, diedAt })))
    else for (const { position } of deadLetters) await operations.redrive(position)
  }
  // A fault may make any request fail, and a listed call may have moved on. The next visit finds the same dead letters.
  const failed = (error: unknown): void => {
    if (!HeadraceError.is(error) || error.code === 'internal') world.reportViolation('no-surprise', `the operator: ${errorText(error)}`)
  }
  const next = (n: number): void => {
    const random = world.fork(`visit ${n}`)
    const { owner, app } = random.pick(nodes)
    if (owner?.alive && !owner.stopped && app !== null) world.schedule(0, owner, () => void visit(app.operations, random).catch(failed))
    world.schedule(random.int(pauseMsMax), outside, () => next(n + 1))
  }
  next(1)
}
