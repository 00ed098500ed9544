/**
 * Likes and comments are in one database, and their counters are in another.
 * The counters of a viral post are one hot row.
 *
 *   npx headrace start examples/social/app.ts
 */
import { accept, command, defineApp, query, reject, table } from 'headrace'
import { sqlite } from 'headrace/sqlite'
import { z } from 'zod'

const content = sqlite('content', {
  schema: `create table if not exists likes (
    post text not null,
    user text not null,
    primary key (post, user)
  ) without rowid;
  create table if not exists comments (
    id text primary key not null,
    post text not null,
    user text not null,
    text text not null,
    position integer not null
  ) without rowid;
  create index if not exists comments_post on comments (post, position)`,
})

const counters = sqlite('counters', {
  schema: `create table if not exists posts (
    post text primary key not null,
    likes integer not null,
    comments integer not null
  ) without rowid`,
})

type Like = { post: string; user: string }
type Comment = { id: string; post: string; user: string; text: string; position: number }
type Post = { post: string; likes: number; comments: number }

const likes = table<Like>(content, 'likes').key('post', 'user')
const comments = table<Comment>(content, 'comments').key('id')
const posts = table<Post>(counters, 'posts').key('post')

const reference = z.string().regex(/^[\w-]{1,64}$/)
const likeInput = z.object({ post: reference, user: reference })

export const like = command('post.like', {
  summary: 'Like a post; once per user.',
  input: likeInput,
  key: ({ post }) => post,
  tables: { likes, posts },
  async run({ input: { post, user }, tables: { likes, posts } }) {
    // A second like is not an error. The result says whether the like is new.
    if ((await likes.get({ post, user })) !== null) return accept({ liked: false })

    likes.insert({ post, user })
    // This creates the post's counters, or adds to the counters if they exist.
    posts.upsert({ post, likes: 1, comments: 0 }, { add: ['likes', 'comments'] })
    return accept({ liked: true })
  },
})

export const unlike = command('post.unlike', {
  summary: 'Take a like back.',
  input: likeInput,
  key: ({ post }) => post,
  tables: { likes, posts },
  async run({ input: { post, user }, tables: { likes, posts } }) {
    if ((await likes.get({ post, user })) === null) return reject('not-liked', `${user} has not liked ${post}.`)

    likes.delete({ post, user })
    posts.add(post, { likes: -1 })
    return accept()
  },
})

export const comment = command('post.comment', {
  summary: 'Comment on a post.',
  input: z.object({ post: reference, user: reference, text: z.string().trim().min(1).max(2_000) }),
  key: ({ post }) => post,
  tables: { comments, posts },
  run({ id, position, input: { post, user, text }, tables: { comments, posts } }) {
    if (/https?:\/\//i.test(text)) return reject('no-links', 'Comments cannot hold links.')

    comments.insert({ id, post, user, text, position })
    posts.upsert({ post, likes: 0, comments: 1 }, { add: ['likes', 'comments'] })
    return accept({ comment: id })
  },
})

export const postStats = query('post.stats', {
  summary: 'The counts of a post and its latest comments.',
  input: z.object({ post: reference }),
  tables: { posts, comments },
  live: 'public',
  async load({ post }, { posts, comments }) {
    const counts = await posts.get(post)
    const rows = await comments.find({ post }, { orderBy: { position: 'desc' }, limit: 10 })
    const latest = rows.map(({ user, text }) => ({ user, text }))
    return { post, likes: counts?.likes ?? 0, comments: counts?.comments ?? 0, latest }
  },
})

export default defineApp({ name: 'social', home: content, commands: [like, unlike, comment], queries: [postStats] })
