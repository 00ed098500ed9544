/**
 * nginx, told by a file that its configuration includes. The file is written,
 * the whole configuration is tested, and only then nginx loads it; when the test
 * fails, the file gets its old text back, and nginx has noticed nothing.
 *
 * written → tested → clients told to open new connections → loaded
 */
import { renameSync, statSync } from 'node:fs'
import { readFile, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { lockFile } from '../../connections/sqlite/file-lock.ts'
import { pause } from '../../std/async/backoff.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { makeTemporaryFolder, publishFile, writeFile } from '../../std/os/private-files.ts'
import type { Balancer, Endpoint, BalancerSettings, Target } from '../contract.ts'
import { runProgram, findProgram, BalancerProcess, removeOnExit } from '../balancer-process.ts'
import { configuration, reloadMarkerPath, upstream } from './configuration.ts'
import { ReadinessProbe } from './readiness.ts'

/** How long clients are told to open new connections before nginx closes the old ones, and until it has, in milliseconds. */
const reloadGraceMs = 1_000

/** What differs between an nginx that runs and one that is started here. */
interface NginxControl {
  /** Writes the include at once, so that nobody reads half of it. */
  write(text: string): void
  /** Resolves with the configuration that nginx would load. Throws 'balancer-refused'. */
  test(): Promise<string>
  reload(): Promise<void>
}

/** Follows an nginx that runs already, and includes the file. `config` is its configuration, when it is not the usual one. */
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

/** Starts nginx in front of these nodes. Throws 'balancer-missing' and 'balancer-refused'. */
export async function startNginx(settings: BalancerSettings, endpoint: Endpoint, targets: readonly Target[]): Promise<Balancer> {
  const path = findProgram('nginx')
  // The workers of root's nginx are another user: they look for the mark, and keep large bodies in folders of their own here.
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
    // nginx would make it readable to all.
    writeFile(join(folder, 'nginx.pid'), '')
    const configArgs = ['-p', folder, '-c', file]
    await runProgram(path, ['-t', ...configArgs], 'nginx refuses the configuration')
    const program = new BalancerProcess(path, 'nginx', configArgs)
    started = program
    // It writes its number there when it listens; a test leaves the file empty.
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

/** One program writes an include. Throws 'balancer-taken', and 'balancer-refused' where it may not write. */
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
  /** What nginx has loaded from here; null when that is not known. */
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
      // A load that fails may have happened.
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
    // A mark that stays would have nginx close every connection after one answer.
    const endWatch = removeOnExit(marker)
    try {
      // With open_file_cache, the workers of nginx open it.
      publishFile(marker, '')
      await pause(reloadGraceMs)
      await this.#control.reload()
      await pause(reloadGraceMs)
    } finally {
      await rm(marker, { force: true }).finally(endWatch)
    }
  }
}
