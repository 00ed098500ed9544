/** An operator who looks at the stored follow-ups, and redrives the dead letters of tasks through any node. */
import type { Operations } from '../../../dist/link/contract.js'
import type { Random } from '../../../dist/std/random.js'
import { HeadraceError } from '../../../dist/std/errors/errors.js'
import type { SimulationContext } from '../faults/fault.ts'
import { errorText } from '../world.ts'

const pauseMsMax = 2_000

/** Visits the nodes until the history ends. Adds the id of each dead letter to `deadIds` before it is redriven. */
export function startOperator({ world, nodes, outside }: SimulationContext, deadIds: Set<string>): void {
  const visit = async (operations: Operations, random: Random): Promise<void> => {
    if (random.chance(0.2)) await operations.followUps?.({ after: 0, limit: 5, command: random.pick([undefined, 'task.call']) })
    const deadLetters = (await operations.deadLetters({ after: 0, limit: 100 })).filter(({ command }) => command.startsWith('task.'))
    if (deadLetters.length === 0) return
    for (const { id } of deadLetters) deadIds.add(id.slice(id.lastIndexOf('/') + 1))
    world.log(`the operator redrives ${deadLetters.map(({ id }) => id).join(', ')}`)
    if (random.chance(0.5)) await operations.redriveMany?.(deadLetters.map(({ position, diedAt }) => ({ position, diedAt })))
    else for (const { position } of deadLetters) await operations.redrive(position)
  }
  // A fault may make any request fail. The next visit then finds the same dead letters.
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
