/** Follows docs/integrate/nestjs.md in a project that the real Nest CLI creates, using the package as it would be published. */
import { execFile } from 'node:child_process'
import { copyFileSync, mkdirSync, readFileSync, renameSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import path from 'node:path'
import { promisify } from 'node:util'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { freePort } from '../support/dev-servers/servers.ts'
import { post, spawnHeadrace, temporaryFolder } from '../cli/headrace.ts'
import { installingEnvironment } from '../support/certificate-authorities.ts'
import { root } from '../structure/tree.ts'

const cliVersion = '11.0.24'
/** The timeout of one step, in milliseconds. It only terminates a step that hangs. Even a busy machine needs far less time. */
const stepMsMax = 600_000

const page = readFileSync(path.join(root, 'docs/integrate/nestjs.md'), 'utf8')
const [onExpress = '', onFastify = ''] = page.split(/^## On Fastify$/m)
const blocksOf = (text: string, language: string): string[] =>
  [...text.matchAll(new RegExp(`^\`\`\`${language}\n(.*?)\n\`\`\``, 'gms'))].map(([, block = '']) => block)
const [create = '', start = '', requests = '', tests = '', addFastify = ''] = blocksOf(page, 'sh')
const [build = '', serve = ''] = start.split('\n')

const temporary = temporaryFolder()
const project = path.join(temporary.path, 'polls')

/** Runs a shell command and returns its output. Throws if the command fails. */
async function sh(command: string, cwd = project): Promise<string> {
  // Set TMPDIR, so that Jest's cache is deleted together with the test's temporary folder.
  const env = { ...installingEnvironment(), TMPDIR: temporary.path, npm_config_audit: 'false', npm_config_fund: 'false' }
  const { stdout, stderr } = await promisify(execFile)('sh', ['-ec', command], { cwd, env, timeout: stepMsMax }).catch(
    (error: Error & { stdout: string }) => Promise.reject(new Error(error.message + error.stdout)),
  )
  return stdout + stderr
}

/** Packs the package as it would be published, and returns the path of the tarball. */
async function pack(): Promise<string> {
  const output = await sh('npm pack --ignore-scripts --silent --pack-destination "$TMPDIR"', root)
  return path.join(temporary.path, output.trim())
}

/**
 * Writes each TypeScript block of the page to the file named in the block's first line. The Fastify version of
 * `main.ts` gets another name, so that one build compiles both versions.
 */
function writeFiles(): void {
  for (const block of blocksOf(onExpress + onFastify.replace('// src/main.ts', '// src/on-fastify.ts'), 'ts'))
    writeFileSync(path.join(project, /^\/\/ (\S+)\n/.exec(block)?.[1] ?? ''), block)
}

function changeJson(file: string, change: (document: Record<string, object>) => object): void {
  const document = JSON.parse(readFileSync(path.join(project, file), 'utf8')) as Record<string, object>
  writeFileSync(path.join(project, file), JSON.stringify(change(document)))
}

/** Runs the page's commands that create the project. The four installations are combined into one, and the linter is left out. */
async function makeProject(): Promise<void> {
  const [nestNew = '', enter, ...installs] = [...create.split('\n'), addFastify]
  expect([nestNew.split(' ', 2), enter]).toEqual([['npx', `@nestjs/cli@${Number.parseInt(cliVersion, 10)}`], 'cd polls'])
  await sh(`npm install --prefix . --no-save @nestjs/cli@${cliVersion}`, temporary.path)
  await sh(`${nestNew.replace(/^npx \S+/, 'node_modules/.bin/nest')} --skip-install --skip-git`, temporary.path)
  renameSync(path.join(temporary.path, 'node_modules'), path.join(project, 'node_modules'))
  changeJson('package.json', (document) => ({
    ...document,
    devDependencies: Object.fromEntries(
      Object.entries(document['devDependencies'] ?? {}).filter(([name]) => !/eslint|prettier/.test(name)),
    ),
  }))
  await sh(`npm install "${await pack()}" ${installs.map((line) => line.replace(/^npm install /, '')).join(' ')}`)
}

/** Links the client libraries of all engines into the project, because some entry points of the package load them. */
function linkPeers(): void {
  const { peerDependencies } = JSON.parse(readFileSync(path.join(root, 'package.json'), 'utf8')) as { peerDependencies: object }
  for (const name of Object.keys(peerDependencies)) {
    const link = path.join(project, 'node_modules/headrace/node_modules', name)
    mkdirSync(path.dirname(link), { recursive: true })
    symlinkSync(path.join(root, 'node_modules', name), link)
  }
}

/** Starts a built main file, and expects the responses that the page shows. `more` can run additional checks against the running server. */
async function expectResponses(main: string, more: (url: string) => Promise<void> = async () => {}): Promise<void> {
  rmSync(path.join(project, 'data'), { recursive: true, force: true })
  const port = await freePort()
  const server = spawnHeadrace([], { cwd: project, main, environment: { PORT: String(port) }, timeoutMs: stepMsMax })
  try {
    await server.line(/successfully started/)
    const url = `http://localhost:${port}`
    // Poll the server, because Nest logs that it has started before it listens on its port.
    await expect.poll(async () => (await fetch(url)).text()).toBe('Hello World!')
    const printed = requests.split('\n').flatMap((line) => (line.startsWith('# ') ? [line.slice(2)] : []))
    expect((await sh(requests.replaceAll('http://localhost:3000', url))).trimEnd().split('\n')).toEqual(printed)
    await more(url)
  } finally {
    server.child.kill()
    await server.ended
  }
  expect(await server.ended).toMatchObject({ signal: 'SIGTERM', stderr: '' })
}

beforeAll(async () => {
  await makeProject()
  linkPeers()
  writeFiles()
  const line = JSON.parse(`{${blocksOf(page, 'json').join('').replace(/,$/, '')}}`) as object
  changeJson('package.json', (document) => ({ ...document, jest: { ...document['jest'], ...line } }))
  changeJson('test/jest-e2e.json', (document) => ({ ...document, ...line }))
  copyFileSync(path.join(root, 'test/docs/under-jest.ts'), path.join(project, 'src/headrace.spec.ts'))
  await sh(build)
}, 5 * stepMsMax)
afterAll(() => temporary.drop())

describe('a project created by the Nest CLI', { timeout: 2 * stepMsMax }, () => {
  test.each([
    ['npm test', 3],
    ['npm run test:e2e', 1],
  ])('passes %s, and Jest exits by itself', async (command, files) => {
    expect(tests.split('\n')).toContain(command)
    // Run Jest in one process. Jest would kill a worker process that does not exit, which would hide an open handle.
    const output = await sh(`exec ${command} -- --runInBand --no-colors --testTimeout ${stepMsMax}`)
    expect(output).toContain(`Test Suites: ${files} passed, ${files} total`)
  })

  test('returns the responses that the page shows', () => expectResponses(serve.replace(/^node /, '')))

  test("returns the same responses on Fastify, and also serves Headrace's routes", async () => {
    await expectResponses('dist/on-fastify.js', async (url) => {
      const { body } = await post(`${url}/polls`, 'poll.vote', 'ballot-2', { voter: 'ann', choice: 'coffee' })
      expect(body['code']).toBe('voted-already')
    })
  })
})
