/** Runs the commands of the Dockerfile one by one in an empty folder, and checks that the resulting app runs. */
import { execFile } from 'node:child_process'
import { copyFileSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import path from 'node:path'
import { promisify } from 'node:util'
import { afterAll, expect, test } from 'vitest'
import { get, spawnHeadrace, temporaryFolder } from '../cli/headrace.ts'
import { installingEnvironment } from '../support/certificate-authorities.ts'
import { root } from '../structure/tree.ts'

const dockerfile = readFileSync(path.join(root, 'examples/deploy/Dockerfile'), 'utf8')
const lines = [...dockerfile.matchAll(/^([A-Z]+) (.+)$/gm)].map(([, instruction = '', text = '']) => ({ instruction, text }))
const environment = Object.fromEntries(
  lines.flatMap(({ instruction, text }) =>
    instruction === 'ENV' ? text.split(' ').map((pair) => pair.split('=') as [string, string]) : [],
  ),
)

const folder = temporaryFolder()
afterAll(() => folder.drop())

/** The timeout of the test, in milliseconds. It is long because the test installs packages. */
const timeoutMs = 600_000

test(
  'the app in the image becomes ready, and shuts down gracefully on SIGTERM',
  async () => {
    const [author, image] = [path.join(folder.path, 'author'), path.join(folder.path, 'image')]
    for (const made of [author, image]) mkdirSync(made)
    const run = (command: string, cwd: string): Promise<unknown> =>
      promisify(execFile)('sh', ['-ec', command], { cwd, env: { ...installingEnvironment(), ...environment } })
    // Create the build context, which is the set of files that an app's author has next to the Dockerfile.
    await run(`npm pack --ignore-scripts --pack-destination ${author}`, root)
    writeFileSync(path.join(author, 'package.json'), '{ "type": "module" }')
    await run('npm install --package-lock-only --no-audit --no-fund ./headrace-*.tgz zod', author)
    copyFileSync(path.join(root, 'examples/social/app.ts'), path.join(author, 'app.ts'))

    for (const { instruction, text } of lines) {
      // The user 'node' exists only in the Docker image, so use the current user instead.
      if (instruction === 'RUN') await run(text.replace('chown node', `chown ${process.getuid?.()}`), image)
      if (instruction !== 'COPY') continue
      const files = text === '. .' ? ['app.ts'] : text.split(' ').slice(0, -1)
      await run(`cp ${files.join(' ')} ${image}`, author)
    }
    const [program = '', ...args] = JSON.parse(lines.find(({ instruction }) => instruction === 'CMD')?.text ?? '') as string[]
    const node = spawnHeadrace([...args, '--port', '0', '--drain-delay-ms', '0'], {
      cwd: image,
      main: path.join(image, program),
      environment,
    })
    const { url } = JSON.parse(await node.line(/^\{"event":"ready"/)) as { url: string }
    expect(await get(`http://127.0.0.1:${new URL(url).port}/readyz`)).toMatchObject({ status: 200 })
    node.child.kill('SIGTERM')
    expect(await node.ended).toMatchObject({ code: 0 })
  },
  timeoutMs,
)
