"""Sample calls of every write command, for tests/integration/test_every_write.py.

In a template, `@list` or `@list2` is a new key or name, which SETUP["list"] prepares. `<name>` is a
value that the test supplies. A leading `~` means that the result depends on the clock or on chance.
"""

from __future__ import annotations

FAR_MS = 4_102_444_800_000
FAR = FAR_MS // 1000
RULE = "TS.CREATERULE @series @rollup AGGREGATION sum 10"

# `@` stands for the key, and `#` for its position among the keys of the call.
SETUP = {
    "new": "",
    "string": "SET @ 1#",
    "volatile": f"SET @ 1# PXAT {FAR_MS + 5000}",
    "large": "SADD @ 1 2 1# <large>",
    "list": "RPUSH @ 3 1 2 1 1#",
    "set": "SADD @ 1 2 3 1#",
    "zset": "ZADD @ 1 a 2 b 3 c 4 m#",
    "hash": f"HSET @ a 1 b 2 c #; HPEXPIREAT @ {FAR_MS + 5000} FIELDS 1 b",
    "geo": "GEOADD @ 13 38 a 15 37 b 1# 40 c",
    "hll": "PFADD @ a b #",
    "stream": "XADD @ 1 f 1; XADD @ 2 f 2; XADD @ 3 f #; XGROUP CREATE @ g 0;"
    "XREADGROUP GROUP g c COUNT 2 STREAMS @ >",
    "json": 'JSON.SET @ $ {"n":2,"on":true,"text":"a","list":[1,2,#]}',
    "bloom": "BF.ADD @ a",
    "cuckoo": "CF.RESERVE @ 4; CF.INSERT @ ITEMS a b c d e f; CF.DEL @ b; CF.DEL @ c; CF.DEL @ d",
    "cms": "CMS.INITBYDIM @ 20 2; CMS.INCRBY @ a 1#",
    "topk": "TOPK.RESERVE @ 3 500 2 0.9",
    "digest": "TDIGEST.CREATE @; TDIGEST.ADD @ 1 2 #",
    "series": "TS.ADD @ 10 1; TS.ADD @ 20 #",
    "rollup": "TS.CREATE @",
    "vectors": "VADD @ VALUES 2 1 0 a; VADD @ VALUES 2 0 1 b",
    "suggestions": "FT.SUGADD @ a 1; FT.SUGADD @ b 2",
    "index": "FT.CREATE @ PREFIX 1 doc:@ SCHEMA t TEXT; HSET doc:@:a t shoe; HSET doc:@:b t boot",
    "library": "FUNCTION LOAD <code>",
}

# Flushes come first, so that they erase no other command's result. ` & ` joins the steps of a call.
TEMPLATES = f"""
FLUSHALL; FLUSHALL ASYNC; FUNCTION LOAD <code> & FUNCTION FLUSH
SELECT 1 & SET @new 1 & FLUSHDB & SET @new2 2 & SELECT 0
SELECT 2 & SET @new 1 & SWAPDB 2 3 & SET @new2 2 & SELECT 0
FUNCTION LOAD <code>; FUNCTION DELETE @library; FUNCTION RESTORE <libraries> REPLACE

DEL @string @list @new; UNLINK @hash @new @json; MOVE @volatile 4; PERSIST @volatile
COPY @hash @new; COPY @stream @string REPLACE; COPY @volatile @new DB 4; COPY @json @new
RENAME @volatile @list; RENAMENX @zset @new; RENAME @suggestions @new; RENAME @vectors @new
RENAME @stream @new; RENAME @series @new; RENAME @bloom @cuckoo; RENAME @hash @new
EXPIRE @string 9000; PEXPIRE @list 9000000; EXPIREAT @set {FAR}; PEXPIREAT @volatile {FAR_MS} LT
EXPIRE @string -1; RESTORE @new 9000000 <dump>; RESTORE-ASKING @list 0 <dump> REPLACE
MIGRATE 127.0.0.1 <port> <empty> 0 60000 REPLACE KEYS @string @list
SORT @list DESC STORE @new; SORT @set BY weight* GET weight* STORE @string

SET @new a; SET @string a GET EX 9000; SET @volatile <large> KEEPTTL; SETNX @new a; GETSET @string a
SETEX @new 9000 a; PSETEX @new 9000000 a; GETDEL @string; GETEX @string EX 9000; APPEND @string a
SETRANGE @string 5 a; INCR @string; DECR @string; INCRBY @string 7; DECRBY @string 7
INCRBYFLOAT @volatile 0.5; INCREX @string BYINT 2 EX 9000; DELEX @string IFEQ 10; DELIFEQ @string 10
MSET @new a @list b @volatile c @new d; MSET @new <large> @new2 b; MSETNX @new a @new2 b
MSETEX 2 @new a @new2 b NX EX 9000; MSETEX 2 @volatile a @new b KEEPTTL
SETBIT @string 70 1; BITFIELD @string INCRBY u8 0 3; BITOP XOR @new @string @string2
PFADD @hll c; PFMERGE @hll @hll2 @hll3; PFDEBUG TODENSE @hll; PFCOUNT @hll; PFCOUNT @hll @hll2

LPUSH @list a; RPUSH @list a; LPUSHX @list a; RPUSHX @list a; LPOP @list; RPOP @list 9
LINSERT @list BEFORE 2 a; LSET @list 1 a; LREM @list 0 1; LTRIM @list 1 2; RPOPLPUSH @list @new
LMOVE @list @list2 LEFT RIGHT; LMPOP 2 @new @list LEFT COUNT 2; BLPOP @new @list 0.001
BRPOP @list @list2 0.001; BLMOVE @list @new RIGHT LEFT 0.001; BRPOPLPUSH @list @list2 0.001
BLMPOP 0.001 2 @new @list RIGHT; LMOVEM @list @list2 LEFT LEFT COUNT 3 OBO
BLMOVEM @list @new RIGHT LEFT 0.001 EXACTLY 2 BULK

SADD @set a; SREM @set 1; SMOVE @set @set2 10; ~SPOP @set 2; SADD @new a & SPOP @new
SUNIONSTORE @new @set @set2; SINTERSTORE @volatile @set @set2; SDIFFSTORE @set @set @set2
RENAME @large @new; SUNIONSTORE @new @large @set; SINTERSTORE @new @large @large2

ZADD @zset 9 a; ZINCRBY @zset 0.5 a; ZREM @zset a; ZPOPMIN @zset; ZPOPMAX @zset 2
ZMPOP 2 @new @zset MIN; BZMPOP 0.001 2 @new @zset MAX; BZPOPMIN @new @zset 0.001
ZMOVE @zset @new BYSCORE 2 3; BZMOVE @zset @zset2 MAX 0.001; ZMOVEMEMBER @zset @new MEMBERS 1 a
BZPOPMAX @zset @zset2 0.001; ZREMRANGEBYRANK @zset 0 1; ZREMRANGEBYSCORE @zset 2 3
ZREMRANGEBYLEX @zset - [b; ZRANGESTORE @new @zset 1 2; ZDIFFSTORE @new 2 @zset @zset2
ZUNIONSTORE @new 2 @zset @set WEIGHTS 2 3; ZINTERSTORE @zset 2 @zset @zset2
GEOADD @geo 1 2 d; GEORADIUS @geo 14 38 200 km STORE @new
GEORADIUSBYMEMBER @geo a 300 km STOREDIST @new; GEOSEARCHSTORE @new @geo FROMMEMBER a BYBOX 9 9 km

HSET @hash b x; HMSET @hash d x; HSETNX @hash d x; HDEL @hash a; HINCRBY @hash a 2
HINCRBYFLOAT @hash b 0.5; HPERSIST @hash FIELDS 1 b; HGETDEL @hash FIELDS 1 a
HEXPIRE @hash 9000 FIELDS 1 a; HPEXPIRE @hash 0 FIELDS 1 a; HEXPIREAT @hash {FAR} FIELDS 1 a
HPEXPIREAT @hash {FAR_MS} FIELDS 2 a b; HGETEX @hash EX 9000 FIELDS 1 a
HSETEX @hash EX 9000 FIELDS 1 a x; HIMPORT PREPARE pair a z & HIMPORT SET @hash pair 1 2

XADD @stream MAXLEN 2 4 f v; ~XADD @stream * f v; XDEL @stream 1; XTRIM @stream MINID 3
XSETID @stream 9; XACK @stream g 1; XACKDEL @stream g IDS 1 1; XDELEX @stream DELREF IDS 1 2
XNACK @stream g FAIL IDS 1 1; XCLAIM @stream g d 0 1; XAUTOCLAIM @stream g d 0 0
XREADGROUP GROUP g d STREAMS @stream @stream2 > >; XGROUP CREATE @new g $ MKSTREAM
XGROUP SETID @stream g 1; XGROUP DESTROY @stream g; XGROUP CREATECONSUMER @stream g d
XGROUP DELCONSUMER @stream g c; XCFGSET @stream IDMP-MAXSIZE 3
XCFGSET @stream IDMP-DURATION 9000 & XADD @stream {FAR_MS} f v & XIDMPRECORD @stream p i {FAR_MS}-0

JSON.SET @json $.n 3; JSON.MSET @json $.n 3 @new $ [] @json2 $.m 4; JSON.MERGE @json $ {{"n":null}}
JSON.DEL @json $.n; JSON.FORGET @json; JSON.CLEAR @json $.list; JSON.TOGGLE @json $.on
JSON.NUMINCRBY @json $.n 1; JSON.NUMMULTBY @json $.n 3; JSON.NUMPOWBY @json $.n 3
JSON.STRAPPEND @json $.text "b"; JSON.ARRAPPEND @json $.list 4; JSON.ARRINSERT @json $.list 0 4
JSON.ARRPOP @json $.list; JSON.ARRTRIM @json $.list 1 1

BF.RESERVE @new 0.01 10; BF.ADD @bloom b; BF.MADD @new a b; BF.INSERT @new CAPACITY 9 ITEMS a
BF.LOADCHUNK @new 1 <bloom>; CF.LOADCHUNK @new 1 <cuckoo>; CF.RESERVE @new 10; CF.ADD @cuckoo a
CF.ADDNX @new a; CF.INSERT @cuckoo ITEMS x y; CF.INSERTNX @cuckoo ITEMS a x; CF.DEL @cuckoo a
CF.COMPACT @cuckoo; CMS.INITBYDIM @new 9 2; CMS.INITBYPROB @new 0.1 0.1; CMS.INCRBY @cms b 2
CMS.MERGE @cms 2 @cms2 @cms3 WEIGHTS 2 3; TOPK.RESERVE @new 2; TOPK.ADD @topk a b
TOPK.INCRBY @topk a 5; TDIGEST.CREATE @new; TDIGEST.ADD @digest 9; TDIGEST.RESET @digest
TDIGEST.MERGE @new 2 @digest @digest2; TDIGEST.MERGE @digest 1 @digest2

TS.CREATE @new LABELS a b; TS.ALTER @series LABELS a c; TS.ADD @series 30 3; ~TS.ADD @series * 3
TS.MADD @series 30 3 @series2 30 4; TS.INCRBY @series 2 TIMESTAMP 30; TS.DEL @series 0 10
TS.DECRBY @series 2 TIMESTAMP 30
{RULE} & TS.ADD @series 30 3 & TS.MADD @series 40 4
{RULE} & TS.DELETERULE @series @rollup
{RULE} & TS.MADD @series 30 3 @series 31 1 @series 50 4 & TS.DEL @series 31 31
{RULE} & RENAME @rollup @new & TS.INCRBY @series 1 TIMESTAMP 30 & TS.ADD @series 40 4
{RULE} & TS.ADD @series 30 3 & DEL @rollup & TS.ADD @series 40 4
VADD @vectors VALUES 2 1 1 c; VREM @vectors a; VSETATTR @vectors a {{"n":1}}

FT.SUGADD @suggestions a 2 INCR PAYLOAD p; FT.SUGDEL @suggestions a
FT.CREATE @new PREFIX 1 none SCHEMA n NUMERIC; FT._CREATEIFNX @new PREFIX 1 none SCHEMA g TAG
FT.ALTER @index SCHEMA ADD n NUMERIC; FT._ALTERIFNX @index SCHEMA ADD g TAG; FT.DROP @index
FT._DROPIFX @index KEEPDOCS; FT.DROPINDEX @index DD; FT._DROPINDEXIFX @index
FT.SYNUPDATE @index g shoe boot; FT.ALIASADD @new @index & FT.ALIASUPDATE @new @index2
FT._ALIASADDIFNX @new @index & FT.ALIASADD @new2 @index & FT.ALIASDEL @new2
FT.ALIASADD @new @index & FT._ALIASDELIFX @new; FT._RESTOREIFNX SCHEMA 27 <schema>

PUBLISH @new a; SPUBLISH @new a; EVAL <script> 2 @list @new; EVALSHA <sha> 2 @list @list2
FUNCTION RESTORE <libraries> REPLACE & FCALL move 2 @list @new
"""
CALLS = [call for line in TEMPLATES.splitlines() if line for call in line.split("; ")]
