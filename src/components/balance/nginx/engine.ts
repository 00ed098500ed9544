/**
 * Updates nginx through a file that its configuration includes. nginx reloads only after the whole configuration has
 * passed a test with the new file. If the test fails, the file's old contents are restored, and the running nginx is
 * not affected.
 *
 * write the file → test the configuration → ask clients to open new connections → reload
 */
import { renameSync, statSync } from 'node:fs'
import { readFile, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { lockFile } from '../../../connections/sqlite/file-lock.ts'
import { pause } from '../../../std/async/backoff.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { makeTemporaryFolder, publishFile, writeFile } from '../../../std/os/private-files.ts'
import type { Balancer, Endpoint, BalancerSettings, Target } from '../contract.ts'
import { runProgram, findProgram, BalancerProcess, removeOnExit } from '../balancer-process.ts'
import { configuration, reloadMarkerPath, upstream } from './configuration.ts'
import { ReadinessProbe } from '../readiness-probe.ts'

/**
 * Responses ask clients to open new connections for this long before a reload, and for this long again after it, while
 * nginx closes the old connections.
 */
const reloadGraceMs = 1_000

/** The operations that differ between an nginx that was already running and an nginx that this process started. */
interface NginxControl {
  /** Replaces the include file atomically, so that nginx never reads a partly written file. */
  write(text: string): void
  /** Tests the configuration, and resolves with the full text that nginx would load. Throws 'balancer-refused' if the test fails. */
  test(): Promise<string>
  reload(): Promise<void>
}

/**
 * Manages an nginx that is already running and includes the file `include`. `config` is the path of nginx's
 * configuration file, if it is not the default path.
 */
export function adoptNginx(include: string, settings: BalancerSettings, config: string | undefined): Balancer {
  const path = findProgram('nginx')
  const configArgs = config === undefined ? [] : ['-c', resolve(config)]
  const file = resolve(include)
  const release = lockInclude(file)
  const control: NginxControl = {
    write: (text) => publishFile(file, text),
    test: () => runProgram(path, ['-T', ...configArgs], 'nginx refuses its configuration'),
    reload: async () => void (await runProgram(path, ['-s', 'reload', ...configArgs], 'nginx failed to load its configuration')),
  }
  const upstreamFile = new UpstreamFile(file, settings, control, null)
  return {
    setTargets: (targets) => upstreamFile.setTargets(targets),
    close: async () => release(),
    failure: new Promise(() => {}),
  }
}

/** Throws 'balancer-missing' or 'balancer-refused'. */
export async function startNginx(settings: BalancerSettings, endpoint: Endpoint, targets: readonly Target[]): Promise<Balancer> {
  const path = findProgram('nginx')
  // If nginx is started as root, its workers run as another user. They need access to this directory to check for the reload
  // marker file, and to store large request bodies in their subdirectories.
  const folder = makeTemporaryFolder(join(tmpdir(), 'headrace-balance-'), { passable: process.geteuid?.() === 0 })
  const removeFolder = (): Promise<void> => rm(folder, { recursive: true, force: true })
  let started: BalancerProcess | undefined
  try {
    const [file, include] = [join(folder, 'nginx.conf'), join(folder, 'nodes.conf')]
    const initialUpstream = upstream(
      settings,
      targets.filter(({ acceptsRequests }) => acceptsRequests),
    )
    writeFile(include, initialUpstream)
    writeFile(file, configuration(settings, endpoint, include, folder))
    // Create the pid file in advance, because nginx would create it readable by all users.
    writeFile(join(folder, 'nginx.pid'), '')
    const configArgs = ['-p', folder, '-c', file]
    await runProgram(path, ['-t', ...configArgs], 'nginx refuses the configuration')
    const program = new BalancerProcess(path, 'nginx', configArgs)
    started = program
    // nginx writes its process id to this file once it is listening. The configuration test leaves the file empty.
    await program.waitUntilReady(() => (statSync(join(folder, 'nginx.pid'), { throwIfNoEntry: false })?.size ?? 0) > 0)
    const control: NginxControl = {
      write: (text) => {
        writeFile(`${include}.new`, text)
        renameSync(`${include}.new`, include)
      },
      test: () => runProgram(path, ['-T', ...configArgs], 'nginx refuses the configuration'),
      reload: async () => program.signal('SIGHUP'),
    }
    const upstreamFile = new UpstreamFile(include, settings, control, initialUpstream)
    return {
      setTargets: (targets) => upstreamFile.setTargets(targets),
      failure: program.failure,
      close: async () => {
        await program.stop('SIGQUIT')
        await removeFolder()
      },
    }
  } catch (error) {
    await started?.stop('SIGKILL')
    await removeFolder()
    throw error
  }
}

/**
 * Locks the include file, so that only one process writes it. Throws 'balancer-taken' if another process holds the
 * lock, or 'balancer-refused' if the directory is not writable.
 */
function lockInclude(file: string): () => void {
  try {
    return lockFile(`${file}.lock`, file)
  } catch (error) {
    if (!HeadraceError.is(error)) throw error
    if (error.code === 'sql-busy')
      throw new HeadraceError(
        'balancer-taken',
        `Another headrace balance process writes ${file}. Stop that process, or specify another file.`,
      )
    throw new HeadraceError(
      'balancer-refused',
      `Cannot write to the directory of ${file}. Fix the directory's permissions, or specify another file.`,
      {
        cause: error,
      },
    )
  }
}

class UpstreamFile {
  readonly #file: string
  readonly #settings: BalancerSettings
  readonly #control: NginxControl
  readonly #readiness = new ReadinessProbe()
  /** The contents of the include file that nginx has loaded, or null if they are unknown. */
  #loaded: string | null

  constructor(file: string, settings: BalancerSettings, control: NginxControl, loaded: string | null) {
    this.#file = file
    this.#settings = settings
    this.#control = control
    this.#loaded = loaded
  }

  async setTargets(targets: readonly Target[]): Promise<void> {
    const ready = await this.#readiness.filterReady(targets.filter(({ acceptsRequests }) => acceptsRequests))
    const text = upstream(this.#settings, ready)
    if (text === this.#loaded) return
    const previousText = await readFile(this.#file, 'utf8').catch(() => null)
    try {
      this.#control.write(text)
      const fullConfig = await this.#control.test()
      if (!fullConfig.includes(text)) {
        throw new HeadraceError('balancer-refused', `nginx does not read ${this.#file}. Add to http { … }:  include ${this.#file};`)
      }
      // A reload that reports an error may still have taken effect.
      this.#loaded = null
      await this.#reload()
      this.#loaded = text
    } catch (error) {
      if (previousText === null) await rm(this.#file, { force: true })
      else this.#control.write(previousText)
      throw error
    }
  }

  async #reload(): Promise<void> {
    const marker = reloadMarkerPath(this.#file)
    // The marker must be deleted even if this process is killed. Otherwise nginx would keep closing every connection
    // after one response.
    const endWatch = removeOnExit(marker)
    try {
      // The marker must be readable by other users, because the nginx workers open it if open_file_cache is enabled.
      publishFile(marker, '')
      await pause(reloadGraceMs)
      await this.#control.reload()
      await pause(reloadGraceMs)
    } finally {
      await rm(marker, { force: true }).finally(endWatch)
    }
  }
}
