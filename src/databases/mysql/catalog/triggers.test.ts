/** Tests which columns count as set by a trigger. */
import { expect, it } from 'vitest'
import { mentionedIn } from '../../sql/table-schema.ts'
import { assignmentTargetsIn } from './triggers.ts'

it.each([
  ['set new.id = uuid()', ['id']],
  ['SET NEW.`Id`:=1, `NEW` . `my seat`=2', ['id', 'my seat']],
  ['begin if new.id is null then set new.straße=lower(new.id); end if; end', ['straße']],
  ['call fill_in(new.id)', ['id']],
  ["set new.id /* it's empty */ = 'a'", ['id']],
  ['set new.made = now(), -- the key\n new.id = 1', ['id']],
  ['begin :new.id := 1; end', ['id']],
  ['set new.made = now()', []],
  ["if new.id = '' then signal sqlstate '45000' set message_text = 'call us about new.id'; end if", []],
  ["set new.made = if(new.id = 'a', 1, 2)", []],
  ['begin call audit(1); set @last = new.id; end', []],
  ['update post set likes = likes + 1 where post.id = new.id', []],
])('finds the columns that a trigger may set: %s', (body, columns) => {
  expect(['id', 'my seat', 'straße'].filter(mentionedIn(assignmentTargetsIn(body)))).toEqual(columns)
})
