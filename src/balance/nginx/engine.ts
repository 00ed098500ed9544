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
import type { Balancer, Endpoint, Shape, Target } from '../contract.ts'
import { ask, findProgram, RunningProgram, removeAtEnd } from '../balancer-process.ts'
import { configuration, leavingMark, upstream } from './configuration.ts'
import { Readiness } from './readiness.ts'

/** How long clients are told to open new connections before nginx closes the old ones, and until it has, in milliseconds. */
const leaveMs = 1_000

/** What differs between an nginx that runs and one that is started here. */
interface Control {
  /** Writes the include at once, so that nobody reads half of it. */
  write(text: string): void
  /** Resolves with the configuration that nginx would load. Throws 'balancer-refused'. */
  test(): Promise<string>
  load(): Promise<void>
}

/** Follows an nginx that runs already, and includes the file. `config` is its configuration, when it is not the usual one. */
export function adoptNginx(include: string, shape: Shape, config: string | undefined): Balancer {
  const path = findProgram('nginx')
  const which = config === undefined ? [] : ['-c', resolve(config)]
  const file = resolve(include)
  const release = holdInclude(file)
  const control: Control = {
    write: (text) => publishFile(file, text),
    test: () => ask(path, ['-T', ...which], 'nginx refuses its configuration'),
    load: async () => void (await ask(path, ['-s', 'reload', ...which], 'nginx failed to load its configuration')),
  }
  const upstreamFile = new Include(file, shape, control, null)
  return {
    follow: (targets) => upstreamFile.follow(targets),
    close: async () => release(),
    failure: new Promise(() => {}),
  }
}

/** Starts nginx in front of these nodes. Throws 'balancer-missing' and 'balancer-refused'. */
export async function startNginx(shape: Shape, place: Endpoint, targets: readonly Target[]): Promise<Balancer> {
  const path = findProgram('nginx')
  // The workers of root's nginx are another user: they look for the mark, and keep large bodies in folders of their own here.
  const folder = makeTemporaryFolder(join(tmpdir(), 'headrace-balance-'), { passable: process.geteuid?.() === 0 })
  const drop = (): Promise<void> => rm(folder, { recursive: true, force: true })
  let started: RunningProgram | undefined
  try {
    const [file, include] = [join(folder, 'nginx.conf'), join(folder, 'nodes.conf')]
    const first = upstream(
      shape,
      targets.filter(({ open }) => open),
    )
    writeFile(include, first)
    writeFile(file, configuration(shape, place, include, folder))
    // nginx would make it readable to all.
    writeFile(join(folder, 'nginx.pid'), '')
    const which = ['-p', folder, '-c', file]
    await ask(path, ['-t', ...which], 'nginx refuses the configuration')
    const program = new RunningProgram(path, 'nginx', which)
    started = program
    // It writes its number there when it listens; a test leaves the file empty.
    await program.ready(() => (statSync(join(folder, 'nginx.pid'), { throwIfNoEntry: false })?.size ?? 0) > 0)
    const control: Control = {
      write: (text) => {
        writeFile(`${include}.new`, text)
        renameSync(`${include}.new`, include)
      },
      test: () => ask(path, ['-T', ...which], 'nginx refuses the configuration'),
      load: async () => program.signal('SIGHUP'),
    }
    const upstreamFile = new Include(include, shape, control, first)
    return {
      follow: (targets) => upstreamFile.follow(targets),
      failure: program.failure,
      close: async () => {
        await program.stop('SIGQUIT')
        await drop()
      },
    }
  } catch (error) {
    await started?.stop('SIGKILL')
    await drop()
    throw error
  }
}

/** One program writes an include. Throws 'balancer-taken', and 'balancer-refused' where it may not write. */
function holdInclude(file: string): () => void {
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

class Include {
  readonly #file: string
  readonly #shape: Shape
  readonly #control: Control
  readonly #readiness = new Readiness()
  /** What nginx has loaded from here; null when that is not known. */
  #loaded: string | null

  constructor(file: string, shape: Shape, control: Control, loaded: string | null) {
    this.#file = file
    this.#shape = shape
    this.#control = control
    this.#loaded = loaded
  }

  async follow(targets: readonly Target[]): Promise<void> {
    const ready = await this.#readiness.among(targets.filter(({ open }) => open))
    const text = upstream(this.#shape, ready)
    if (text === this.#loaded) return
    const before = await readFile(this.#file, 'utf8').catch(() => null)
    try {
      this.#control.write(text)
      const whole = await this.#control.test()
      if (!whole.includes(text)) {
        throw new HeadraceError('balancer-refused', `nginx does not read ${this.#file}. Add to http { … }:  include ${this.#file};`)
      }
      // A load that fails may have happened.
      this.#loaded = null
      await this.#load()
      this.#loaded = text
    } catch (error) {
      if (before === null) await rm(this.#file, { force: true })
      else this.#control.write(before)
      throw error
    }
  }

  async #load(): Promise<void> {
    const mark = leavingMark(this.#file)
    // A mark that stays would have nginx close every connection after one answer.
    const endWatch = removeAtEnd(mark)
    try {
      // With open_file_cache, the workers of nginx open it.
      publishFile(mark, '')
      await pause(leaveMs)
      await this.#control.load()
      await pause(leaveMs)
    } finally {
      await rm(mark, { force: true }).finally(endWatch)
    }
  }
}
