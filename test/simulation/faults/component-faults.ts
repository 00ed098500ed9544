/** Faults of the components other than home: the queue server, the saga log server, and the programs that use these servers. */
import { network } from '../net/network.ts'
import type { Program } from '../programs.ts'
import { type Fault, type SimulationContext, randomDurationMs } from './fault.ts'

type Random = Parameters<Fault['run']>[2]

const componentFault = (
  run: (component: SimulationContext['components'][number], random: Random, context: SimulationContext) => Promise<void>,
): Fault => ({
  at: 'beside',
  run: async (context, _, random) => run(random.pick(context.components), random, context),
})
const programFault = (run: (program: Program, random: Random, context: SimulationContext) => Promise<void>): Fault =>
  componentFault(async ({ programs }, random, context) => {
    if (programs.length > 0) await run(random.pick(programs), random, context)
  })

/**
 * The statements after which a fault can be triggered: those of the queue, the saga log and the saga barrier. The last
 * pattern matches any statement.
 */
const trapPatterns = [
  /queue_append/,
  /queue_take/,
  /queue_acknowledge/,
  /queue_lease/,
  /^insert into "saga_run"/,
  /^insert into "saga_record"/,
  /^insert into "effect"/,
  /^insert into "saga_barrier"/,
  /^commit/,
  /./,
]

export const componentFaults: Readonly<Record<string, Fault>> = {
  killServer: componentFault(async ({ server }, random, { world }) => {
    server.crash()
    await world.sleep(200 + random.int(random.pick([500, 8_000])))
    server.start()
  }),
  stopServer: componentFault(async ({ server: { process } }, random, { world }) => {
    process.stop()
    await world.sleep(randomDurationMs(random, 8_000))
    process.resume()
  }),
  cutFromServer: componentFault(async ({ server, programs }, random, { world, nodes }) => {
    const heal = network.cut([random.pick([...nodes, ...programs]).host], [server.name])
    await world.sleep(randomDurationMs(random, 10_000))
    heal()
  }),
  /** Injects a fault immediately after a statement, so that the fault can occur between any two steps of a client. */
  trapAtServer: componentFault(async ({ server, programs }, random, { world, nodes }) => {
    const processAt = (host: string) =>
      nodes.find((each) => each.host === host)?.owner ?? programs.find((each) => each.host === host)?.process
    const pattern = random.pick(trapPatterns)
    let matchesLeft = 1 + random.int(6)
    let undo = (): void => {}
    const injectFault = random.pick([
      (host: string) => processAt(host)?.kill('killed after a statement'),
      (host: string) => {
        const process = processAt(host)
        process?.stop()
        undo = () => process?.resume()
      },
      (host: string) => {
        undo = network.cut([host], [server.name])
      },
    ])
    server.afterStatement = ({ host }, text) => {
      if (!pattern.test(text) || --matchesLeft > 0) return
      server.afterStatement = null
      world.log(`the trap at '${text.slice(0, 60).replaceAll('\n', ' ')}' of ${host}`)
      injectFault(host)
    }
    await world.sleep(random.int(8_000))
    server.afterStatement = null
    undo()
  }),
  killProgram: programFault(async ({ process }) => process.kill()),
  stopProgram: programFault(async ({ process }, random, { world }) => {
    process.stop()
    await world.sleep(randomDurationMs(random, 8_000))
    process.resume()
  }),
}
