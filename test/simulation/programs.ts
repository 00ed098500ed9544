/** A program beside the nodes, on a host of its own. It is started anew when it is killed. */
import type { Postgres } from './postgres/server.ts'
import type { Process, World } from './world.ts'

const startMsMax = 3_000

export class Program {
  readonly name: string
  readonly host: string
  process: Process
  readonly #world: World
  /** What happens outside of all machines. */
  readonly #outside: Process
  readonly #main: (process: Process) => Promise<void>

  constructor(world: World, outside: Process, name: string, host: string, main: (process: Process) => Promise<void>) {
    this.name = name
    this.host = host
    this.#world = world
    this.#outside = outside
    this.#main = main
    this.process = this.#start()
  }

  #start(): Process {
    const process = this.#world.newProcess(this.name, this.host)
    this.process = process
    process.exitHandlers.push(() => void this.#world.schedule(process.random.int(startMsMax), this.#outside, () => this.#start()))
    this.#world.schedule(0, process, () => void this.#main(process))
    return process
  }
}

/** A server beside home, and who works with it: both fail, too. */
export interface Component {
  readonly server: Postgres
  readonly programs: readonly Program[]
}
