/** Faults of what is beside home: the queue, the log of sagas, and the programs that work with them. */
import { network } from '../net/network.ts'
import type { Program } from '../programs.ts'
import { type Fault, type Scene, some } from './fault.ts'

type Random = Parameters<Fault['run']>[2]

const besideFault = (run: (beside: Scene['beside'][number], random: Random, scene: Scene) => Promise<void>): Fault => ({
  at: 'beside',
  run: async (scene, _, random) => run(random.pick(scene.beside), random, scene),
})
const programFault = (run: (program: Program, random: Random, scene: Scene) => Promise<void>): Fault =>
  besideFault(async ({ programs }, random, scene) => {
    if (programs.length > 0) await run(random.pick(programs), random, scene)
  })

/** Statements of a queue, and of the log and the barrier of sagas; and any other. */
const moments = [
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

export const besideFaults: Readonly<Record<string, Fault>> = {
  killServer: besideFault(async ({ server }, random, { world }) => {
    server.crash()
    await world.pause(200 + random.int(random.pick([500, 8_000])))
    server.start()
  }),
  stopServer: besideFault(async ({ server: { process } }, random, { world }) => {
    process.stop()
    await world.pause(some(random, 8_000))
    process.go()
  }),
  cutFromServer: besideFault(async ({ server, programs }, random, { world, nodes }) => {
    const heal = network.cut([random.pick([...nodes, ...programs]).host], [server.name])
    await world.pause(some(random, 10_000))
    heal()
  }),
  /** Just after a statement: between any two steps. */
  trapAtServer: besideFault(async ({ server, programs }, random, { world, nodes }) => {
    const processAt = (host: string) =>
      nodes.find((each) => each.host === host)?.owner ?? programs.find((each) => each.host === host)?.process
    const moment = random.pick(moments)
    let left = 1 + random.int(6)
    let undo = (): void => {}
    const strike = random.pick([
      (host: string) => processAt(host)?.kill('killed after a statement'),
      (host: string) => {
        const process = processAt(host)
        process?.stop()
        undo = () => process?.go()
      },
      (host: string) => {
        undo = network.cut([host], [server.name])
      },
    ])
    server.trap = ({ host }, text) => {
      if (!moment.test(text) || --left > 0) return
      server.trap = null
      world.log(`the trap at '${text.slice(0, 60).replaceAll('\n', ' ')}' of ${host}`)
      strike(host)
    }
    await world.pause(random.int(8_000))
    server.trap = null
    undo()
  }),
  killProgram: programFault(async ({ process }) => process.kill()),
  stopProgram: programFault(async ({ process }, random, { world }) => {
    process.stop()
    await world.pause(some(random, 8_000))
    process.go()
  }),
}
