/**
 * A program for simulation.long.test.ts. It commits 10 rows with fsync and 10 without, kills the process, and cuts the
 * power before the next process has committed anything. It prints how many rows are left for each of 20 seeds.
 */
import path from 'node:path'
import { runAs, World } from '../world.ts'
import { Disk } from './disk.ts'
import { OpenFile } from './driver.ts'

function commitRows(folder: string): void {
  const database = new OpenFile(path.join(folder, 'main.sqlite'))
  database.exec('pragma journal_mode = wal; create table item (n integer)')
  for (let n = 0; n < 20; n++) {
    database.exec(`pragma synchronous = ${n < 10 ? 'full' : 'normal'}; begin; insert into item values (${n})`)
    database.prepare('commit').run()
  }
}

function rowsLeft(seed: number): number {
  const world = new World({ seed })
  const disk = new Disk(world.newProcess('outside', 'outside'))
  const first = world.newProcess('first', 'node')
  disk.mount(first, () => true)
  runAs(first, () => commitRows(disk.folder))
  first.kill()
  const second = world.newProcess('second', 'node')
  disk.mount(second, () => false)
  second.kill('no power')
  return disk.rows('main', 'item').length
}

process.stdout.write(JSON.stringify(Array.from({ length: 20 }, (_, seed) => rowsLeft(seed))))
