/**
 * Sets up a temporary project by running the documented commands exactly as printed. The project is created next to a
 * clone of the working tree.
 */
import { execFile } from 'node:child_process'
import { cpSync, existsSync, mkdirSync, readFileSync, rmSync, symlinkSync, utimesSync, writeFileSync } from 'node:fs'
import path from 'node:path'
import { promisify } from 'node:util'
import { expect } from 'vitest'
import { spawnHeadrace, temporaryFolder } from '../cli/headrace.ts'
import { installingEnvironment } from '../support/certificate-authorities.ts'
import { root } from '../structure/tree.ts'
import { programsOf } from './page.ts'

export const readme = readFileSync(path.join(root, 'README.md'), 'utf8')
const installPage = readFileSync(path.join(root, 'docs/start/install.md'), 'utf8')
const sectionOf = (page: string, heading: string): string => page.split(/^## /m).find((text) => text.startsWith(heading)) ?? ''
const commandsOf = (section: string): string[] => [...section.matchAll(/^```sh\n(.*?)^```/gms)].map(([, text = '']) => text)

const firstApp = sectionOf(readme, 'Your first app')
export const [fromPack = '', start = '', requests = ''] = commandsOf(firstApp)
export const [checkTypes = ''] = commandsOf(sectionOf(installPage, 'Check the types'))
export const [fromGit = ''] = commandsOf(sectionOf(installPage, 'From a git URL'))
const printed = requests.split('\n').flatMap((line) => (line.startsWith('# ') ? [line.slice(2)] : []))

export const app = programsOf(firstApp).find(({ file }) => file === 'app.ts')?.text ?? ''

/** The timeout of a test that installs packages, in milliseconds. */
export const installMsMax = 900_000

export class InstalledApp {
  readonly #temporary = temporaryFolder()
  readonly clone = path.join(this.#temporary.path, 'headrace')
  readonly folder = path.join(this.#temporary.path, 'app')
  /** The output of the npm commands that installed the package. */
  installOutput = ''

  static async open(install: string): Promise<InstalledApp> {
    const installed = new InstalledApp()
    await installed.#makeClone()
    mkdirSync(installed.folder)
    installed.installOutput = await installed.shell(install)
    installed.write('app.ts', app)
    return installed
  }

  /**
   * Copies the working tree into a new git repository, without a build. The clone links to this repository's
   * `node_modules`, and that link is not committed.
   */
  async #makeClone(): Promise<void> {
    const listed = await this.shell('git ls-files -z --cached --others --exclude-standard', root)
    for (const file of listed.split('\0').filter((each) => each !== '' && existsSync(path.join(root, each))))
      cpSync(path.join(root, file), path.join(this.clone, file))
    const settings = '-c user.name=test -c user.email=test@example.com -c commit.gpgsign=false'
    await this.shell(`git init -q && git add -A && git ${settings} commit -qm clone`, this.clone)
    symlinkSync(path.join(root, 'node_modules'), path.join(this.clone, 'node_modules'))
    utimesSync(path.join(this.clone, 'package-lock.json'), 0, 0)
  }

  write(file: string, text: string): void {
    writeFileSync(path.join(this.folder, file), text)
  }

  /**
   * Runs shell commands, and returns their combined stdout and stderr. If a command fails, rejects with an error that
   * contains the output.
   */
  async shell(commands: string, cwd = this.folder): Promise<string> {
    // Remove the environment variables in which `npm test` describes this repository to its scripts.
    const own = Object.keys(process.env).filter((name) =>
      /^npm_(?:package|lifecycle|command|config_local_prefix|config_loglevel)/.test(name),
    )
    const env = { ...installingEnvironment(), ...Object.fromEntries(own.map((name) => [name, undefined])), PWD: cwd }
    const { stdout } = await promisify(execFile)('sh', ['-ec', `exec 2>&1\n${commands}`], { cwd, env }).catch(
      (error: { stdout: string }) => {
        throw new Error(`${commands} has failed:\n${error.stdout}`)
      },
    )
    return stdout
  }

  /**
   * Runs this repository's TypeScript compiler and returns its output. Compile errors are part of the output, and do
   * not cause a rejection.
   */
  tsc(...args: readonly string[]): Promise<string> {
    return this.shell(`'${path.join(root, 'node_modules/typescript-7/bin/tsc')}' ${args.join(' ')} || true`)
  }

  /** Starts the app in `file`, sends the README's requests, and expects the responses that the README shows, and a console. */
  async expectResponses(file: string): Promise<void> {
    expect(start).toBe('npx headrace start app.ts\n')
    expect(printed).toHaveLength(2)
    rmSync(path.join(this.folder, 'data'), { recursive: true, force: true })
    const server = spawnHeadrace(['start', file, '--port', '0', '--json'], {
      cwd: this.folder,
      main: path.join(this.folder, 'node_modules/.bin/headrace'),
    })
    try {
      const { url } = JSON.parse(await server.line(/^\{"event":"ready"/)) as { url: string }
      const output = await this.shell(requests.replaceAll('localhost:8080', url).replaceAll('curl ', 'curl -sS -w "\\n" '))
      expect(output.trimEnd().split('\n')).toEqual(printed)
      await this.#expectConsole(url)
    } finally {
      server.child.kill()
      await server.ended
    }
  }

  /** Follows the link of `headrace console` as a browser does: loads the page and its script, signs in, and calls an admin route. */
  async #expectConsole(url: string): Promise<void> {
    const link = new URL(await this.shell(`node_modules/.bin/headrace console --print --url ${url}`))
    const textOf = async (file: string, credential = '', method = 'GET'): Promise<string> => {
      const response = await fetch(new URL(file, link), { method, headers: { 'headrace-console': credential } })
      expect(response.status, file).toBe(200)
      return response.text()
    }
    expect(await textOf('.')).toContain('console.js')
    expect(await textOf('console.js')).toContain('headrace-console')
    const ticket = new URLSearchParams(link.hash.slice(1)).get('ticket') ?? ''
    const { session } = JSON.parse(await textOf('api/session', ticket, 'POST')) as { session: string }
    expect(JSON.parse(await textOf('api/status', session))).toMatchObject({ pid: expect.any(Number) as number })
  }

  /**
   * Checks that the README's first app runs in TypeScript and in JavaScript, that the demo runs, and that each
   * component, such as locks or the cache, works standalone.
   */
  async expectAllToRun(): Promise<void> {
    await this.expectResponses('app.ts')
    this.write('app.js', app.replaceAll(/(?<=\btable)<.*?>/g, ''))
    await this.expectResponses('app.js')
    expect(await this.shell('npx headrace demo flash-sale --once --orders 500 --kill 1')).toContain('it all adds up')
    cpSync(path.join(root, 'test/package/parts.mjs'), path.join(this.folder, 'parts.mjs'))
    expect(await this.shell('node parts.mjs')).toBe('lock held\ncache first\nqueue hello\ntransaction 1\nsaga completed\nclient function\n')
  }

  drop(): void {
    this.#temporary.drop()
  }
}
