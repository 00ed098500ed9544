import { expect, it } from 'vitest'
import { allGroups, type Change, StatusIndex } from './status-index.ts'
import { statusLogBytes } from '../topology.ts'

type Step = (index: StatusIndex) => void
const note =
  (change: Change, job = '', stay = '1 0', dueAt = 0): Step =>
  (index) =>
    index.applyNote(allGroups, { change, messages: [['a', job, stay, dueAt]] })
const report =
  (state: string, job = ''): Step =>
  (index) =>
    index.applyStatus('g', 'a', job, JSON.stringify({ state, job, death: '1 0' }))
const purge: Step = (index) => index.applyNote('g', { beganAt: 5, purgedAt: 10 })
const flood: Step = (index) => index.applyStatus('g', 'b', '', 'x'.repeat(statusLogBytes))

it.each<[string, Step[], string]>([
  ['a result comes before the note of its message', [report('done'), note('queued')], 'gone done'],
  ['a death comes before the note of its message', [report('dead'), note('queued')], 'gone dead'],
  ['a death is undone', [note('queued'), report('dead'), note('queued', '', '1 1')], 'queued dead'],
  ['an earlier job ends last', [note('queued', 'x'), note('queued', 'y'), report('dead', 'y'), report('done', 'x')], 'gone dead'],
  ['an earlier job is rescheduled', [note('queued', 'x'), note('queued', 'y'), report('done', 'y'), note('moved', 'x')], 'gone done'],
  ['the stream has dropped the note of a job', [report('done', 'x')], 'gone done'],
  ['the topic no longer reuses ids', [note('queued', 'x'), report('done', 'x'), note('queued')], 'queued nothing'],
  ['a purge finds a delayed message due', [note('queued', '', '1 0', 9), purge], 'unseen nothing'],
  ['a purge finds it waiting', [note('queued'), purge], 'gone nothing'],
  ['it is published during a purge', [note('queued', '', '7 0'), purge], 'unseen nothing'],
  ['it runs during a purge', [note('queued'), report('open'), purge], 'unseen nothing'],
  [
    'a death of 0.2.0 is undone',
    [(index) => index.applyStatus('g', 'a', '', '{"state":"dead"}'), note('queued', '', '1 1')],
    'queued dead',
  ],
  ['a purge finds it rescheduled', [note('queued', '', '1 0', 9), note('moved', '', '1 0', 11), purge], 'queued nothing'],
  ['a purge has missed it', [note('queued'), purge, report('open')], 'queued open'],
  ['newer entries have taken its place', [note('queued'), flood], 'unseen nothing'],
])('StatusIndex reports the right state of a message when %s', (_, steps, expected) => {
  const index = new StatusIndex()
  for (const step of steps) step(index)
  const { status, queued } = index.queueStatus('g', 'a')
  expect(`${typeof queued === 'string' ? queued : 'queued'} ${status === null ? 'nothing' : JSON.parse(status).state}`).toBe(expected)
})
