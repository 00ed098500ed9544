/**
 * Simulates one run of src/process/owner-main.ts. That program is the owner process of a node. If the app has
 * partitions, it is also the node's agent and the process of each partition.
 */
import type { OpenAppOptions, RunningApp } from '../../dist/cluster/open-app.js'
import { LinkServer } from '../../dist/link/server.js'
import { previousOwnerMessages, previousOwnerOf } from '../../dist/process/owner-heartbeats.js'
import { HeadraceError } from '../../dist/std/errors/errors.js'
import { OwnerHeartbeats, watchHeartbeats } from './heartbeats.ts'
import { onNotice } from './notices.ts'
import { errorText, type Process, world } from './world.ts'

/** The codes of startup errors that no injected fault can cause. */
const unexpectedStartErrors = /^(app-invalid|partitions-differ|data-(?!in-use).*)$/

export type PreviousOwner = ReturnType<typeof previousOwnerOf>

/** The node that a process runs on. */
export interface OwnerHost {
  newProcess(role: string): Process
  /** Returns the options that all processes of the node have in common. It is called in the new process. */
  appOptions(): Omit<OpenAppOptions, 'links' | 'previousOwner' | 'watch'>
}

export interface OwnerLaunch {
  readonly role: string
  readonly parent: Process
  /** The socket on which the process serves its parent. */
  readonly path: string
  readonly previousOwner: PreviousOwner | null
  readonly loadMs: number
  readonly open: (options: OpenAppOptions) => Promise<RunningApp>
  /** These functions are called in whichever process causes the event. */
  readonly onReady: (app: RunningApp) => void
  readonly onExit: (ended: PreviousOwner) => void
}

export interface OwnerProcess {
  readonly process: Process
  /** Asks the process to stop its app and to exit. */
  stop(): void
}

export function startOwnerProcess(host: OwnerHost, launch: OwnerLaunch): OwnerProcess {
  const { previousOwner } = launch
  const process = host.newProcess(launch.role)
  const heartbeats = new OwnerHeartbeats()
  const hasHung = watchHeartbeats(launch.parent, process, heartbeats)
  // A process that is still starting has no ownership to hand over, so it exits immediately.
  let shutDown = async (): Promise<void> => {}
  process.exitHandlers.push(() => launch.onExit(previousOwnerOf({ killed: !hasHung(), heartbeats: [heartbeats.batch, heartbeats.check] })))

  const open = async (): Promise<void> => {
    const links = { watch: heartbeats, ...(previousOwner === null ? {} : { past: previousOwnerMessages(previousOwner) }) }
    const app = await launch.open({ ...host.appOptions(), links, previousOwner, watch: heartbeats })
    const server = await LinkServer.open(app, { at: { path: launch.path }, ...links })
    heartbeats.flushing(() => {
      server.flush()
      app.flush?.()
    })
    const exitIfFailed = async (): Promise<void> => {
      const status = await app.status().catch(() => null)
      if (status?.state === 'failed') process.kill('it must not go on')
    }
    onNotice(process, ({ level, message }) => {
      world.log(`${process.name} reports: ${message}`)
      if (level === 'error') void exitIfFailed()
    })
    world.log(`${process.name} has started`)
    shutDown = async () => {
      await app.stop()
      await server.close()
    }
    if (process.alive) launch.onReady(app)
  }
  const startFailed = (error: unknown): void => {
    world.log(`${process.name} cannot start: ${HeadraceError.is(error) ? `${error.code}: ${error.message}` : errorText(error)}`)
    if (!HeadraceError.is(error) || unexpectedStartErrors.test(error.code))
      world.reportViolation('no-surprise', `${process.name}: ${errorText(error)}`)
    world.schedule(500, process, () => process.kill('it could not start'))
  }
  const stop = (): void =>
    void shutDown().then(
      () => process.kill('stopped'),
      (error: unknown) => world.reportViolation('no-surprise', `${process.name} cannot stop: ${errorText(error)}`),
    )
  world.schedule(launch.loadMs, process, () => void open().catch(startFailed))
  return { process, stop: () => void world.schedule(0, process, stop) }
}
