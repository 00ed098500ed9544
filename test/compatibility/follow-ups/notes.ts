/** The commands in the stored test data of the diary app. The release was killed on 2 January 2020. */
import type { Outcome } from 'headrace'

/** Each member has written one note. With two partitions, 'ann' and 'bob' are in different partitions. */
export const members = ['ann', 'bob', 'cy', 'dee', 'eve', 'zoë'] as const

export const soon = '2020-02-15T00:00:00.000Z'
export const far = '2025-02-15T00:00:00.000Z'

/** The inputs of `note.write`, by command id. */
export const written = {
  ...Object.fromEntries(members.map((member, index) => [`first-${index}`, { member, text: 'first' }])),
  empty: { member: 'ann', text: '' },
}

/** The inputs of `note.send`, by command id. Each of these commands has left one stored follow-up. */
export const sent = {
  due: { member: 'ann', text: 'due', at: soon },
  'due-named': { member: 'bob', text: 'due', at: soon, name: 'due:bob' },
  far: { member: 'ann', text: 'far', at: far, name: 'far:ann' },
  cancelled: { member: 'bob', text: 'cancelled by a command', at: far, name: 'far:bob' },
  removed: { member: 'cy', text: 'cancelled by an operator', at: far, name: 'far:cy' },
  replaced: { member: 'dee', text: 'replaced', at: far, name: 'far:dee' },
  /** The first call of `perform` has failed, and the follow-up waits for its retry. */
  failed: { member: 'eve', text: 'failed', byMail: true },
  /** The first call of `perform` was still running when the process was killed. */
  interrupted: { member: 'zoë', text: 'interrupted', byMail: true },
}

/** The last command. With partitions, the process was killed while this command's follow-up was on its way. */
export const crossing = { member: 'ann', to: 'bob', text: 'crossing' }

/** What the release has reported, as stored in `answers.json`. */
export interface Answers {
  /** The outcomes of the commands in `written` and `sent`, by command id. */
  readonly outcomes: Record<string, Outcome>
  /** The id that `perform` has received, by the text of the note. */
  readonly performIds: Record<string, string>
}
