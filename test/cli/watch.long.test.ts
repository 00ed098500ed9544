/** Tests `headrace run`, and the `--watch` option for programs and apps. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { cpSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, test } from 'vitest'
import { freePort } from '../support/dev-servers/servers.ts'
import { root } from '../structure/tree.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { get, headrace, main, post, type CliProcess, spawnHeadrace } from './headrace.ts'

function project(files: Readonly<Record<string, string>> = {}) {
  const cwd = temporaryFolder()
  const write = (file: string, text: string): void => writeFileSync(join(cwd, file), text)
  for (const [file, text] of Object.entries(files)) write(file, text)
  const start = (...args: string[]): CliProcess => {
    const running = spawnHeadrace(args, { cwd })
    afterTest(() => running.child.kill('SIGKILL') && running.ended)
    return running
  }
  return { cwd, write, start }
}

/** Returns the source of a program that runs until it receives SIGTERM. The program prints a line when it starts and when it stops. */
const worker = (name: string): string => `
  const busy: NodeJS.Timeout = setInterval(() => {}, 1000)
  process.on('SIGTERM', () => setTimeout(() => { console.log('${name} ends'); clearInterval(busy) }, 300))
  console.log('${name} runs')`

/**
 * Runs a worker program in a shell, as npm does, and sends `signal` to the whole process group. Returns the worker's
 * output. A second signal would kill the worker before it prints its last line.
 */
async function afterGroupSignal(flags: string, signal: NodeJS.Signals): Promise<string> {
  const { cwd } = project({
    'worker.ts': `
      const busy = setInterval(() => {}, 1000)
      process.once('${signal}', () => setTimeout(() => { console.log('it ends'); clearInterval(busy) }, 1_000))
      console.log('it runs')`,
  })
  const env = { ...process.env, npm_lifecycle_event: 'start' }
  const shell = spawn('sh', ['-c', `"${process.execPath}" "${main}" run ${flags} worker.ts; true`], { cwd, env, detached: true })
  const output: unknown[] = []
  shell.stdout.on('data', (text) => output.push(text))
  await once(shell.stdout, 'data')
  process.kill(-(shell.pid as number), signal)
  await once(shell.stdout, 'close')
  return output.join('')
}

describe('headrace run', () => {
  test("passes arguments to a program, waits for its pending work, and exits with the program's exit code", async () => {
    const { cwd } = project({
      'job.ts': `
        import { createLocks } from 'headrace/lock'
        enum Code { odd = 7 }
        await Promise.resolve()
        setTimeout(() => { console.log(typeof createLocks, ...process.argv.slice(1)); process.exitCode = Code.odd }, 200)`,
    })
    const ended = await headrace(['run', 'job.ts', '--json', '--version', '--watch', '--', '-h'], { cwd })
    expect(ended).toMatchObject({ code: 7, stderr: '', stdout: `function ${join(cwd, 'job.ts')} --json --version --watch -- -h\n` })
  })

  test('resolves named imports from a CommonJS file', async () => {
    const { cwd } = project({
      'job.ts': "import { port } from './config.cjs'\nconsole.log(port)",
      'config.cjs': 'module.exports = { port: 80 }',
    })
    expect((await headrace(['run', 'job.ts'], { cwd })).stdout).toBe('80\n')
  })

  test('prints an error that a program throws, with its line number', async () => {
    const { cwd } = project({ 'job.ts': "type Unused = string\n\nthrow new Error('no settings')" })
    const { code, stderr } = await headrace(['run', 'job.ts'], { cwd })
    expect(code).toBe(1)
    expect(stderr).toMatch(/Error: no settings\n.*job\.ts:3:/)
  })

  test.each(['job.mjs', 'job.cjs', 'main.ts'])('runs a JavaScript file only once even if it throws: %s', async (file) => {
    const job = "console.log('paid')\nthrow new Error('half way')"
    const { cwd } = project({ 'job.mjs': job, 'job.cjs': job, 'job.js': job, 'main.ts': "import './job'" })
    expect(await headrace(['run', file], { cwd })).toMatchObject({
      code: 1,
      stdout: 'paid\n',
      stderr: expect.stringContaining('half way') as string,
    })
  })

  test('does not send a second signal if the first signal has also terminated npm', async () => {
    expect(await afterGroupSignal('', 'SIGTERM')).toBe('it runs\nit ends\n')
  })

  test('does not exit with code 0 if its standard output has been closed', async () => {
    const running = project({ 'rows.ts': "setInterval(() => process.stdout.write('row\\n'), 10)" }).start('run', 'rows.ts')
    await running.line(/row/)
    running.child.stdout?.destroy()
    expect((await running.ended).code).toBe(1)
  })

  test('lets the program handle signals itself', async () => {
    const running = project({ 'worker.ts': worker('it') }).start('run', 'worker.ts')
    await running.line(/runs/)
    running.child.kill()
    expect(await running.ended).toMatchObject({ code: 0, stdout: 'it runs\nit ends\n' })
  })
})

describe('--watch', () => {
  test('restarts a changed program only after the previous process has exited', async () => {
    const { write, start } = project({ 'worker.ts': worker('old') })
    const running = start('run', '--watch', 'worker.ts')
    await running.line(/old runs/)
    write('worker.ts', worker('new'))
    await running.line(/new runs/)
    running.child.kill()
    expect(await running.ended).toMatchObject({ code: 0, stdout: 'old runs\nold ends\nnew runs\nnew ends\n' })
  })

  test('stops the program if only the watcher receives a signal', async () => {
    const running = project({ 'worker.ts': worker('it') }).start('run', '--watch', 'worker.ts')
    await running.line(/runs/)
    running.child.kill('SIGINT')
    expect(await running.ended).toMatchObject({ code: 0, stdout: 'it runs\nit ends\n' })
  })

  test.each(['SIGINT', 'SIGTERM'] as const)('sends no second signal after the whole process group has received %s', async (signal) => {
    expect(await afterGroupSignal('--watch', signal)).toBe('it runs\nit ends\n')
  })

  test('lets a program wait for its own child processes before a restart', async () => {
    const { write, start } = project({
      'worker.ts': `
        import { spawn } from 'node:child_process'
        const job = spawn('cat').on('spawn', () => console.log('it runs')).on('exit', (code) => console.log('job ends with', code))
        process.once('SIGTERM', () => setTimeout(() => job.stdin.end(), 100))`,
    })
    const running = start('run', '--watch', 'worker.ts')
    await running.line(/runs/)
    write('worker.ts', '')
    expect(await running.line(/job ends/)).toBe('job ends with 0')
  })

  test('kills a program that does not stop', async () => {
    const { write, start } = project({ 'worker.ts': "process.on('SIGTERM', () => {})\nsetInterval(() => {}, 1000)\nconsole.log('deaf')" })
    const running = start('run', '--watch', 'worker.ts')
    await running.line(/deaf/)
    write('worker.ts', "console.log('next')")
    await running.line(/next/)
  })

  test('stops the program if the watcher is killed', async () => {
    const running = project({ 'worker.ts': worker('it') }).start('run', '--watch', 'worker.ts')
    await running.line(/runs/)
    running.child.kill('SIGKILL')
    expect((await running.ended).stdout).toBe('it runs\nit ends\n')
  })

  test('reloads a changed app on the same data, survives a syntax error in the app, and logs each command', async () => {
    const { cwd, write, start } = project()
    cpSync(join(root, 'templates/sqlite'), cwd, { recursive: true })
    symlinkSync(join(root, 'node_modules'), join(cwd, 'node_modules'))
    const [app, database] = ['app.ts', 'database.ts'].map((file) => readFileSync(join(cwd, file), 'utf8')) as [string, string]
    const url = `http://127.0.0.1:${await freePort()}`
    const running = start('start', 'app.ts', '--watch', '--port', new URL(url).port, '--log-level', 'debug', '--json')
    const order = { sku: 'pen', buyer: 'ann', units: 5 }
    await running.line(/"event":"ready"/)
    await post(url, 'stock.add', 'first', { sku: 'pen', units: 3 })
    expect(JSON.parse(await running.line(/"id":"first"/))).toMatchObject({ msg: 'committed', command: 'stock.add', key: 'pen' })

    write('app.ts', app.replace('sold-out', 'none-left'))
    await running.line(/"event":"ready"/, 2)
    expect((await post(url, 'order.buy', 'second', order)).body).toMatchObject({ code: 'none-left' })

    write('database.ts', `${database}\nthis is no TypeScript`)
    await running.line(/"code":"file-failed"/)
    await running.line(/"event":"waiting"/)
    write('database.ts', database)
    await running.line(/"event":"ready"/, 3)
    expect((await get(`${url}/queries/stock.left?sku=pen`)).body).toMatchObject({ units: 3 })

    running.child.kill()
    const { code, stdout } = await running.ended
    expect(code).toBe(0)
    // The data files that the app wrote must not have triggered a restart.
    expect(stdout.match(/"event":"changed"/g)).toHaveLength(3)
    expect(stdout.trimEnd().split('\n').at(-1)).toMatch(/^\{"event":"stopped","graceful":true,"time":\d{13}\}$/)
    expect(
      stdout
        .trimEnd()
        .split('\n')
        .filter((line) => !/"time":\d{13}/.test(line)),
    ).toEqual([])
  })
})

test.each(['@/db', 'src/db', '#db'])('an unresolved import of %s does not suggest npm install', async (name) => {
  const { cwd } = project({ 'app.ts': `import '${name}'` })
  mkdirSync(join(cwd, 'src'))
  const { stderr } = await headrace(['start', 'app.ts', '--port', '0'], { cwd })
  expect(stderr).toContain('"paths" in')
  expect(stderr).not.toContain('npm install')
})

test.each(['SIGINT', 'SIGTERM'])('a duplicate %s that npm forwards does not count as a second signal', async (signal) => {
  const { cwd } = project({
    'probe.ts': `
      import { listenForShutdown } from '${join(root, 'src/tools/cli/shell/shutdown-signals.ts')}'
      performance.now = () => 0
      const { graceful: first, immediate: second } = listenForShutdown()
      process.emit('${signal}')
      process.emit('${signal}')
      console.log(second.aborted ? 'second' : first.reason)`,
  })
  expect((await headrace(['run', 'probe.ts'], { cwd, environment: { npm_lifecycle_event: 'dev' } })).stdout).toBe(`${signal}\n`)
})

test('a signal stops headrace start while the app file is still loading', async () => {
  const running = project({ 'app.ts': "console.log('loads')\nawait new Promise((resolve) => setTimeout(resolve, 600_000))" }).start(
    ...['start', 'app.ts', '--port', '0'],
  )
  await running.line(/loads/)
  running.child.kill()
  expect(await running.ended).toMatchObject({ code: 0 })
})
