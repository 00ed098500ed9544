/** Tests which columns count as set by a trigger. */
import { expect, it } from 'vitest'
import { mentionedIn } from '../../sql/table-schema.ts'
import { assignmentTargetsIn } from './triggers.ts'

it.each([
  ['set new.id = uuid()', ['id']],
  ['SET NEW.`Id`:=1, `NEW` . `my seat`=2', ['id', 'my seat']],
  ['begin if new.id is null then set new.straße=lower(new.id); end if; end', ['straße']],
  ['call fill_in(new.id)', ['id']],
  ['set new.made = now()', []],
  ['update post set likes = likes + 1 where post.id = new.id', []],
])('finds the columns that a trigger may set: %s', (body, columns) => {
  expect(['id', 'my seat', 'straße'].filter(mentionedIn(assignmentTargetsIn(body)))).toEqual(columns)
})
