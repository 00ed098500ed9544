/** Runs sagas and TCC transactions alongside the simulated app. Two coordinators share one saga log, and call the simulated services. */
import { postgres } from '../../../dist/entries/postgres.js'
import { createOrchestrator, type Orchestrator, participantSagaLog } from '../../../dist/components/transaction/index.js'
import { sagaSchema } from '../postgres/saga-statements.ts'
import { Postgres } from '../postgres/server.ts'
import { type Component, Program } from '../programs.ts'
import type { Run } from '../rules/rule.ts'
import type { Process, World } from '../world.ts'
import { duplicateDelayMsMax } from './calls.ts'
import { branches, definitionsOf } from './definitions.ts'
import { SimulatedService } from './service.ts'

/** The maximum delay between the starts of two runs, in milliseconds. */
const startEveryMsMax = 3_000
/**
 * The coordinators' poll interval, heartbeat interval and lease duration, in milliseconds. They determine how soon the
 * runs of a dead coordinator are taken over.
 */
const times = { pollMs: 500, beatMs: 500, leaseMs: 2_000 }

export class Sagas implements Component {
  readonly server = new Postgres('sagas', sagaSchema)
  readonly programs: readonly Program[]
  readonly #world: World
  readonly #outside: Process
  readonly #definitions: ReturnType<typeof definitionsOf>
  readonly #coordinators: Program[]
  readonly #orchestrators = new Map<Process, Orchestrator>()
  /** The ids of the runs whose start was acknowledged. These runs must be on disk. */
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

  /** Starts runs one after the other, each on a random coordinator. If a start is not acknowledged, it is retried with the same id. */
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

  /** Stops starting new runs, and redrives the parked runs. Resolves when all runs have finished or the timeout expires. */
  async end(timeoutMs: number): Promise<void> {
    this.#ended = true
    const rows = () => [...this.server.table('saga_run').values()]
    for (const since = this.#world.now; this.#world.now - since < timeoutMs; await this.#sleep(500)) {
      if (rows().every(({ status }) => status === 'completed' || status === 'undone'))
        // Wait until the last duplicated calls have arrived.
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

  /** Returns the final status of each run, and the operations that the services executed for the run. */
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
