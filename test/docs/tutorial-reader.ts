/**
 * Follows a tutorial from top to bottom, as a person with several terminals would.
 *
 * - The prose selects a terminal with the words "terminal 2", and stops its program with "Ctrl-C in terminal 2".
 * - An `sh` block is typed into the selected terminal.
 * - Each line of a `text` block must appear in the selected terminal. `…` stands for any text.
 * - A `ts` or `diff` block writes, extends or edits the file that its first line names.
 */
import { type ChildProcessWithoutNullStreams, spawn } from 'node:child_process'
import { once } from 'node:events'
import { appendFileSync, readFileSync, writeFileSync } from 'node:fs'
import path from 'node:path'
import { expect } from 'vitest'

const finished = 'The commands have finished with status'
/** Matches the line that a server of the tutorial prints when it is ready. */
const serving = /Ctrl-C stops it|^The services listen on|^Open http/m
const pollOptions = { timeout: 300_000, interval: 100 }

export class TutorialReader {
  readonly #project: string
  readonly #environment: NodeJS.ProcessEnv
  readonly #terminals = new Map<string, Shell>()
  #terminal: Shell
  #unread: string
  #hasEdited = false

  /** Terminal 1 starts in the folder `clone`, and the other terminals start in the folder `project`. */
  constructor(page: string, { clone, project }: { clone: string; project: string }, environment: NodeJS.ProcessEnv) {
    this.#unread = page
    this.#project = project
    this.#environment = environment
    this.#terminal = new Shell(clone, environment)
    this.#terminals.set('1', this.#terminal)
  }

  /** Follows the page up to the given words. Returns the latest output of the selected terminal. */
  async followUntil(words: string): Promise<string> {
    expect(this.#unread).toContain(words)
    const passage = this.#unread.slice(0, this.#unread.indexOf(words))
    this.#unread = this.#unread.slice(passage.length)
    for (const [, language, block = '', ctrlC, number] of passage.matchAll(/^```(\w+)\n(.*?)^```|(Ctrl-C in )?terminal (\d)/gms)) {
      if (number !== undefined) this.#select(number)
      if (ctrlC !== undefined) await this.#terminal.interrupt()
      if (language === 'sh') await this.#type(block)
      else if (language === 'text') await this.#terminal.expectLines(block)
      else if (language !== undefined) this.#edit(language, block)
    }
    return this.#terminal.output
  }

  async close(): Promise<void> {
    await Promise.all([...this.#terminals.values()].map((terminal) => terminal.close()))
  }

  #select(number: string): void {
    this.#terminal = this.#terminals.get(number) ?? new Shell(this.#project, this.#environment)
    this.#terminals.set(number, this.#terminal)
  }

  async #type(commands: string): Promise<void> {
    if (this.#hasEdited) await this.#terminals.get('1')?.untilRestarted()
    this.#hasEdited = false
    await this.#terminal.type(commands)
  }

  #edit(language: string, block: string): void {
    const [, name = '', atTheEnd, body = ''] = /^ ?\/\/ ([\w.]+)(, at the end)?\n(.*)/s.exec(block) ?? []
    const file = path.join(this.#project, name)
    if (language === 'diff') writeFileSync(file, body.split(/^@@\n/m).reduce(applyHunk, readFileSync(file, 'utf8')))
    else if (atTheEnd === undefined) writeFileSync(file, block)
    else appendFileSync(file, body)
    this.#hasEdited ||= !name.endsWith('.test.ts')
  }
}

function applyHunk(text: string, hunk: string): string {
  const parts = text.split(hunk.replace(/^\+.*\n|^./gm, ''))
  expect(parts.length - 1, `the number of places that match\n${hunk}`).toBe(1)
  return parts.join(hunk.replace(/^-.*\n|^./gm, ''))
}

/** A shell in its own process group, so that Ctrl-C reaches all of its programs. */
class Shell {
  readonly #child: ChildProcessWithoutNullStreams
  /** Everything that was printed since the latest commands were typed, or since the latest restart. */
  output = ''

  constructor(cwd: string, env: NodeJS.ProcessEnv) {
    this.#child = spawn('bash', { cwd, env, detached: true })
    this.#child.stdout.setEncoding('utf8').on('data', (text: string) => {
      this.output += text
    })
    this.#child.stdin.write(`exec 2>&1; trap : INT; trap 'status=$?' ERR\n`)
  }

  /** Resolves when the commands have succeeded, or when the last command is serving. */
  async type(commands: string): Promise<void> {
    this.output = ''
    this.#child.stdin.write(`status=0; { ${commands}} </dev/null; echo "${finished} $((status + $?))"\n`)
    await expect.poll(() => this.output, pollOptions).toMatch(new RegExp(`${finished} \\d|${serving.source}`, 'm'))
    if (this.output.includes(finished)) expect(this.output, commands).toContain(`${finished} 0`)
  }

  /** Waits until a running `npm run dev` has loaded the edited files. */
  async untilRestarted(): Promise<void> {
    if (this.output.includes(finished)) return
    this.output = ''
    await expect.poll(() => this.output, pollOptions).toContain('is ready again')
  }

  async expectLines(lines: string): Promise<void> {
    for (const line of lines.trimEnd().split('\n')) {
      const pattern = line.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&').replace(/ ?… ?/g, '.*')
      await expect.poll(() => this.output).toMatch(new RegExp(`^${pattern}$`, 'm'))
    }
  }

  async interrupt(): Promise<void> {
    process.kill(-Number(this.#child.pid), 'SIGINT')
    await expect.poll(() => this.output, pollOptions).toContain(finished)
  }

  async close(): Promise<void> {
    // The shell's output stays open for as long as any of its programs is running.
    if (this.#child.stdout.closed) return
    process.kill(-Number(this.#child.pid), 'SIGKILL')
    await once(this.#child, 'close')
  }
}
