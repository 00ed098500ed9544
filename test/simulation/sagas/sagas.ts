/** Sagas and TCCs beside the app: two coordinators on one log, and the services that they call. */
import { postgres } from 'headrace/postgres'
import { createOrchestrator, type Orchestrator, participantSagaLog } from 'headrace/transaction'
import { sagaSchema } from '../postgres/saga-statements.ts'
import { Postgres } from '../postgres/server.ts'
import { type Component, Program } from '../programs.ts'
import type { Run } from '../rules/rule.ts'
import type { Process, World } from '../world.ts'
import { duplicateDelayMsMax } from './calls.ts'
import { branches, definitionsOf } from './definitions.ts'
import { SimulatedService } from './service.ts'

/** Pauses between two runs that are started, in milliseconds. */
const startEveryMsMax = 3_000
/** How soon runs are free when their coordinator died, and how often it shows that it lives, in milliseconds. */
const times = { pollMs: 500, beatMs: 500, leaseMs: 2_000 }

export class Sagas implements Component {
  readonly server = new Postgres('sagas', sagaSchema)
  readonly programs: readonly Program[]
  readonly #world: World
  readonly #outside: Process
  readonly #definitions: ReturnType<typeof definitionsOf>
  readonly #coordinators: Program[]
  readonly #orchestrators = new Map<Process, Orchestrator>()
  /** Those that somebody was told of: they are on disk. */
  readonly #started = new Set<string>()
  #ended = false

  constructor(world: World, outside: Process) {
    this.#world = world
    this.#outside = outside
    const services = branches.map((name, n) => new SimulatedService(world, outside, `service_${name}`, `10.0.3.${n + 1}`))
    this.#definitions = definitionsOf(services)
    this.#coordinators = [1, 2].map(
      (n) => new Program(world, outside, `coordinator-${n}`, `10.0.4.${n}`, (process) => this.#coordinate(process)),
    )
    this.programs = [...this.#coordinators, ...services.map(({ program }) => program)]
    void this.#startRuns()
  }

  async #coordinate(process: Process): Promise<void> {
    const participant = await postgres('sagas', { url: 'postgres://sim@sagas:5432/sagas' }).connect()
    const log = participantSagaLog(participant)
    const runs = Object.values(this.#definitions)
    this.#orchestrators.set(process, createOrchestrator({ deployment: 'sim', log, runs, node: process.name, ...times }))
  }

  /** One after the other, by whoever lives. Whoever hears nothing starts the same run again. */
  async #startRuns(): Promise<void> {
    const world = this.#world
    for (let n = 1; !this.#ended; n++) {
      const random = world.fork(`saga ${n}`)
      await this.#sleep(random.int(startEveryMsMax))
      const definition = random.pick(Object.values(this.#definitions))
      const input = { refuses: random.chance(0.3) ? random.pick(branches) : '' }
      const id = `s${n}`
      if (!world.shouldRun(id)) continue
      while (!this.#started.has(id) && !this.#ended) {
        const { process } = random.pick(this.#coordinators)
        world.schedule(0, process, () => {
          this.#orchestrators
            .get(process)
            ?.start(definition, id, input)
            .then(
              () => this.#started.add(id),
              (error: unknown) => world.log(`${process.name} cannot start ${id}: ${String(error)}`),
            )
        })
        await this.#sleep(500)
      }
      world.log(`${definition.name} ${id} was started${input.refuses === '' ? '' : `; ${input.refuses} will refuse`}`)
    }
  }

  #sleep(ms: number): Promise<void> {
    return new Promise((resolve) => this.#world.schedule(ms, this.#outside, resolve))
  }

  /** Starts nothing more, and resolves when all runs have ended, or the time is over. Those that were parked go on. */
  async end(timeoutMs: number): Promise<void> {
    this.#ended = true
    const rows = () => [...this.server.table('saga_run').values()]
    for (const since = this.#world.now; this.#world.now - since < timeoutMs; await this.#sleep(500)) {
      if (rows().every(({ status }) => status === 'completed' || status === 'undone'))
        // The last copies have come by then.
        return this.#sleep(duplicateDelayMsMax)
      for (const { id } of rows().filter(({ status }) => status === 'parked')) {
        const process = this.#coordinators[0]?.process as Process
        this.#world.schedule(
          0,
          process,
          () =>
            void this.#orchestrators
              .get(process)
              ?.redrive(String(id))
              .catch(() => false),
        )
      }
    }
  }

  /** How each ended, and what the services did for it. */
  runs(): Run[] {
    const effects = [...this.server.table('effect').values()]
    const rowsById = new Map([...this.server.table('saga_run').values()].map((row) => [String(row['id']), row]))
    return [...new Set([...this.#started, ...rowsById.keys()])].map((id) => {
      const row = rowsById.get(id)
      const own = effects.filter(({ gid }) => gid === row?.['gid'])
      const did = [...branches, ...(row?.['name'] === 'saga/trip' ? ['last'] : [])].map((branch) => ({
        branch,
        operations: own.filter((effect) => effect['branch'] === branch).map(({ operation }) => String(operation)),
      }))
      const status = row === undefined ? 'lost' : String(row['status'])
      this.#world.log(`${id} is ${status}: ${did.map(({ branch, operations }) => `${branch} ${operations.join(' ')}`).join(', ')}`)
      return { id, name: String(row?.['name']), status, effects: did }
    })
  }
}
