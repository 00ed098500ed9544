/**
 * Temporary disks for tests that fill a disk or simulate a power cut.
 *
 * Both kinds of test need permission to mount file systems. Without that permission, the tests are skipped and their
 * names state the reason. If `CI` is set, they fail instead, and explain how to grant the permission.
 */
import { execFileSync, spawn } from 'node:child_process'
import {
  accessSync,
  closeSync,
  constants,
  fsyncSync,
  ftruncateSync,
  mkdirSync,
  mkdtempSync,
  openSync,
  rmSync,
  statfsSync,
  truncateSync,
  writeSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { skipped } from '../support/dev-servers/servers.ts'

type AtEnd = (clean: () => void) => void

const imageBytes = 64 * 1024 ** 2
const pageBytes = 4096

const toMount = 'the right to mount disks: root on Linux; in a container: docker run --privileged --volume /dev:/dev'
const toTrace = 'the right to trace processes: on Linux; in a container: docker run --cap-add SYS_PTRACE'

/** Returns the reason why a test cannot mount a small in-memory disk on this machine, or null if it can. */
export function whyNoSmallDisk(): string | null {
  return attempt(toMount, ['mount:mount'], (atEnd) => void smallDisk(1024 ** 2, atEnd))
}

/** Returns the reason why a test cannot simulate a power cut on this machine, or null if it can. */
export function whyNoPowerCut(): string | null {
  return attempt(toMount, ['mount:mount', 'mkfs.ext4:e2fsprogs', 'perl:perl-base'], (atEnd) => {
    const disk = new Disk(atEnd)
    execFileSync('perl', ['-e', shutdown, disk.folder], { input: '\n', stdio: ['pipe', 'pipe', 'pipe'] })
    disk.powerOn()
  })
}

/** Returns the reason why a program cannot run under strace on this machine, or null if it can. */
export function whyNoStrace(): string | null {
  return attempt(toTrace, ['strace:strace'], () => void execFileSync('strace', ['-f', '-o', '/dev/null', 'true'], { stdio: 'pipe' }))
}

/** Formats the reason for skipping a test as a suffix for the test's name. Returns an empty string if `why` is null. */
export function skipSuffix(why: string | null): string {
  return why === null ? '' : ` (${why})`
}

function attempt(right: string, tools: readonly string[], action: (atEnd: AtEnd) => void): string | null {
  for (const [program = '', debian] of tools.map((tool) => tool.split(':'))) {
    if (!isInstalled(program)) return skipped(`${program} not found; on Debian: apt-get install ${debian}`)
  }
  const cleanups: (() => void)[] = []
  try {
    action((clean) => cleanups.push(clean))
    return null
  } catch (error) {
    const { stderr, message } = error as Error & { readonly stderr?: Buffer }
    return skipped(`this needs ${right} (${(stderr?.toString().trim() || message).split('\n')[0]})`)
  } finally {
    for (const clean of cleanups.reverse()) clean()
  }
}

function isInstalled(program: string): boolean {
  const folders = [...(process.env['PATH'] ?? '').split(':'), '/usr/sbin', '/sbin']
  return folders.some((folder) => {
    try {
      accessSync(join(folder, program), constants.X_OK)
      return true
    } catch {
      return false
    }
  })
}

function run(program: string, ...args: readonly string[]): void {
  execFileSync(program, args, { stdio: 'pipe', env: { ...process.env, PATH: `${process.env['PATH']}:/usr/sbin:/sbin` } })
}

/** Mounts an in-memory file system of the given size, and returns its path. */
export function smallDisk(bytes: number, atEnd: AtEnd): string {
  const folder = mkdtempSync(join(tmpdir(), 'headrace-disk-'))
  atEnd(() => rmSync(folder, { recursive: true, force: true }))
  run('mount', '-t', 'tmpfs', '-o', `size=${bytes}`, 'headrace-test', folder)
  atEnd(() => run('umount', '-l', folder))
  return folder
}

function hasSpace(folder: string, bytes: number): boolean {
  const { bavail, bsize } = statfsSync(folder)
  return bavail * bsize >= bytes
}

/** Writes the buffer and returns the number of bytes written. Returns 0 if another process has used up the free space in the meantime. */
function writeIfSpace(file: number, piece: Buffer): number {
  try {
    return writeSync(file, piece)
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'ENOSPC') throw error
    return 0
  }
}

/** Fills the disk until only `leaveBytes` are free. Returns a function that frees the space again. */
export function fill(folder: string, leaveBytes: number): () => void {
  const path = join(folder, 'ballast')
  const file = openSync(path, 'w')
  let written = 0
  try {
    for (const size of [64 * 1024, pageBytes]) {
      const piece = Buffer.alloc(size, 1)
      while (hasSpace(folder, size)) written += writeIfSpace(file, piece)
    }
    ftruncateSync(file, Math.max(0, written - leaveBytes))
    fsyncSync(file)
  } finally {
    closeSync(file)
  }
  return () => rmSync(path, { force: true })
}

/**
 * A Perl script that simulates a power cut, by calling EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_NOLOGFLUSH. After that
 * call nothing more is written to the disk, not even data that is already in the page cache.
 */
const shutdown = `
use Fcntl;
sysopen(my $folder, $ARGV[0], O_RDONLY | O_DIRECTORY) or die "open: $!\\n";
$| = 1;
print "there\\n";
<STDIN>;
my $flag = pack("L", 2);
ioctl($folder, 0x8004587d, $flag) or die "ioctl: $!\\n";
print "cut\\n";`

/** An ext4 disk on which a power cut can be simulated. Only data that was synced is guaranteed to survive the cut. */
export class Disk {
  readonly folder: string
  readonly #image: string

  constructor(atEnd: AtEnd) {
    const home = mkdtempSync(join(tmpdir(), 'headrace-power-'))
    this.folder = join(home, 'disk')
    this.#image = join(home, 'image')
    atEnd(() => rmSync(home, { recursive: true, force: true }))
    mkdirSync(this.folder)
    closeSync(openSync(this.#image, 'w'))
    truncateSync(this.#image, imageBytes)
    run('mkfs.ext4', '-q', '-F', this.#image)
    this.#mount()
    atEnd(() => run('umount', '-l', this.folder))
  }

  /** Prepares a power cut. Resolves to a function that cuts the power without any further setup delay. */
  async switch(): Promise<() => Promise<void>> {
    const perl = spawn('perl', ['-e', shutdown, this.folder], { stdio: ['pipe', 'pipe', 'inherit'] })
    const outputLines = createInterface({ input: perl.stdout })[Symbol.asyncIterator]()
    const ended = new Promise<number | null>((resolve) => perl.on('close', resolve))
    if ((await outputLines.next()).value !== 'there') throw new Error('The power switch did not start.')
    return async () => {
      perl.stdin.end('\n')
      const { value } = await outputLines.next()
      const code = await ended
      if (value !== 'cut' || code !== 0) throw new Error(`The power was not cut: ${String(value)}, code ${code}`)
    }
  }

  /** Remounts the disk in the state that it had at the power cut. No process may still be using the disk when this is called. */
  powerOn(): void {
    run('umount', this.folder)
    this.#mount()
  }

  #mount(): void {
    run('mount', '-o', 'loop', this.#image, this.folder)
  }
}
