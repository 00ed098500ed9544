/** A simulated service with its own database. It detects duplicate calls with the barrier of `headrace/transaction`. */
import type { Database } from '../../../dist/entries/index.js'
import { postgres } from '../../../dist/entries/postgres.js'
import { branchCall, type CallReply, receiveCall, StepRefused } from '../../../dist/components/transaction/index.js'
import { Program } from '../programs.ts'
import type { Process, World } from '../world.ts'
import type { Call, Service } from './calls.ts'

type Participant = Awaited<ReturnType<ReturnType<typeof postgres>['connect']>>

const statementTimeoutMs = 2_000
const unavailable: CallReply = { status: 503, body: { code: 'starting', message: 'The service is starting.' } }

export class SimulatedService implements Service {
  readonly program: Program
  readonly #world: World
  #database: Participant | null = null
  #calls = 0

  constructor(world: World, outside: Process, name: string, host: string) {
    this.#world = world
    this.program = new Program(world, outside, name, host, async () => {
      this.#database = null
      this.#database = await postgres('service', { url: 'postgres://sim@sagas:5432/service' }).connect()
    })
  }

  readonly receive = async ({ headers, refuses }: Call): Promise<CallReply> => {
    const database = this.#database
    if (database === null) return unavailable
    const { random } = this.program.process
    // Occasionally the service takes longer than the caller's timeout.
    await this.#world.sleep(random.int(random.chance(0.05) ? 3_000 : 10))
    const handle = async (effects: Database): Promise<string> => {
      const { gid, branch, operation } = branchCall(headers)
      if (refuses && (operation === 'do' || operation === 'try')) throw new StepRefused('not-today')
      await effects.insertMany('effect', [{ gid, branch, operation }])
      return `${operation} of ${branch}`
    }
    return receiveCall({
      headers,
      transaction: (use) => this.#transaction(database, use),
      handlers: { do: handle, undo: handle, try: handle, confirm: handle, cancel: handle },
    })
  }

  async #transaction<T>(database: Participant, use: (database: Database) => Promise<T>): Promise<T> {
    this.#calls += 1
    const { name, process } = this.program
    const branch = await database.begin({ gid: `${name}_${process.random.int(2 ** 40).toString(36)}_${this.#calls}`, statementTimeoutMs })
    try {
      const result = await use(branch.database)
      await branch.commit()
      return result
    } finally {
      await branch.abort()
    }
  }
}
