/**
 * A simulated program other than a node, such as an event consumer. Each program runs on a separate host, and is
 * restarted when it is killed.
 */
import type { Postgres } from './postgres/server.ts'
import type { Process, World } from './world.ts'

const startMsMax = 3_000

export class Program {
  readonly name: string
  readonly host: string
  process: Process
  readonly #world: World
  /** A simulated process that belongs to no host. It runs the events that no fault may affect. */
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

/** A database server other than home, together with the programs that use it. Faults are injected into both the server and the programs. */
export interface Component {
  readonly server: Postgres
  readonly programs: readonly Program[]
}
