"""The workloads of the sweep, one per line, and their notation.

    SETUP => COMMANDS ~ STAND-IN

Only COMMANDS is measured. It must leave the values as it found them, so that it can be repeated.
SETUP is optional. Its commands run once, or before each repetition if they contain `#i`. The peer
runs STAND-IN if it lacks the command, and only the growth is then judged.

    A ; B        two commands
    <A|B>        one workload for each choice; choices with the same text are made together
    [[ A ]]      A for each input, with the numbers `#j`, `#J` (from 1), `#member` and `#url`
    %list        a value of values.py; `%list.small` and `%list.#j` always have 10 elements
    %tmp...      a key that is deleted afterwards
    #n #h        the number of elements, and half of it
    #mid #last   the middle and the last member
    #k #K        the number of inputs, and one more
    #i #id       a number and a stream ID that increase with each repetition
    #reply       the reply to the last command of SETUP

A `~` before a number is a separate argument, and a key after `=` is part of the same argument.
"""

import re
from dataclasses import dataclass

CORE = """
GET %string
<STRLEN|DIGEST> %string
<GETRANGE|SUBSTR> %string <0 9|-10 -1>
GETEX %string EX 100000 ; GETEX %string PERSIST
SETRANGE %string #h x
GETRANGE %string 0 19999 ; SETRANGE %string 0 m
RENAME %string %tmp ; SETRANGE %tmp 0 m ; RENAME %tmp %string
COPY %string %tmp => APPEND %tmp x
<SET|GETSET|SETNX> %tmp value
SET %string value NX
SET %string value IFEQ other ~ SET %string value NX
<SETEX|PSETEX> %tmp 100000 value
COPY %string %tmp#i => <GETDEL %tmp#i|SET %tmp#i value>
DELEX %string <IFEQ other|IFDEQ 0123456789abcdef>
DELIFEQ %string other ~ DELEX %string IFEQ other
INCR %counter ; DECR %counter
INCRBY %counter 5 ; DECRBY %counter 5
INCRBYFLOAT %tmp 1.5
INCREX %tmp BYINT 1 EX 1000
MGET [[ %string.#j ]]
<MSET|MSETNX> [[ %tmp:#j value ]]
MSETEX #k [[ %tmp:#j value ]] EX 1000
SET %tmp m0 => LCS %string %tmp <LEN|IDX>
GETBIT %bitmap #h
SETBIT %bitmap #h 1 ; SETBIT %bitmap #h 0
BITCOUNT %string <|0 9|-10 -1|5 70 BIT>
BITPOS %bitmap <1|0|1 -10|1 0 9|1 5 -1 BIT>
BITFIELD %string INCRBY u8 #h 1 INCRBY u8 #h -1
BITFIELD %string SET u8 0 109 SET u8 #n 32
<BITFIELD|BITFIELD_RO> %bitmap [[ GET u8 #j ]]
BITOP <AND|OR|XOR|DIFF|ONE> %tmp %string [[ %string.#j ]]
BITOP <AND|XOR|ANDOR> %tmp %string %bitmap
BITOP NOT %tmp %string
BITRANGEINTARRAY %string 0 -1 LIMIT 5 ~ BITPOS %string 1
PFADD %hll <m000001|[[ #member ]]>
COPY %hll %tmp => PFADD %tmp #i <|; PFCOUNT %tmp>
PFCOUNT %hll <|%hll.small|[[ %hll.#j ]]>
PFMERGE %tmp %hll <|[[ %hll.#j ]]>

<EXISTS|TOUCH|TYPE|TTL|PTTL|EXPIRETIME|PEXPIRETIME> %hash
<EXISTS|TOUCH> [[ %string.#j ]]
<DEL|UNLINK> [[ %tmp:#j ]]
<EXPIREAT|PEXPIRE> %list 4000000000 ; PERSIST %list
PEXPIREAT %list 4000000000000 ; PERSIST %list
EXPIRE %VALUE 100000 ; PERSIST %VALUE
RENAME %VALUE %tmp ; RENAMENX %tmp %VALUE
MOVE %<list|string> 1 ; SELECT 1 ; MOVE %<list|string> 0 ; SELECT 0
COPY %VALUE %tmp#i
COPY %VALUE %tmp#i => DEL %tmp#i
DUMP %VALUE
DUMP %VALUE => RESTORE %tmp#i 0 #reply
MEMORY USAGE %VALUE
MEMORY USAGE %<consumers|groups|producers>
OBJECT <ENCODING|REFCOUNT> %hash
BLESS GET %hash ~ TYPE %hash
WATCH [[ %string.#j ]] ; UNWATCH
RANDOMKEY
DBSIZE
SELECT 1 ; SET %tmp value ; <KEYS *|SCAN 0|RANDOMKEY|DBSIZE> ; FLUSHDB ; SELECT 0
SWAPDB 0 1 ; SWAPDB 0 1
MULTI ; [[ SET %tmp:#j value ; ]] EXEC
MULTI ; [[ LSET %list #h #mid ; SETRANGE %string #j x ; XLEN %stream ; ]] EXEC
EVAL 'for _,key in ipairs(KEYS) do redis.call("SET",key,1) end' #k [[ %tmp:#j ]]
EVAL 'for _,key in ipairs(ARGV) do redis.call("SET",key,1) end' 0 [[ %tmp:#j ]]
EVAL 'for i=1,#k do redis.call("SETBIT",KEYS[1],i,0) end' 1 %bitmap
EVAL 'return table.getn(ARGV)' 0 [[ #url ]]
<LRANGE %jobs 0 -1|LPOS %jobs none|SMEMBERS %urls|ZRANGE %cachekeys 0 -1|HGETALL %pages>
<SMISMEMBER %urls|HMGET %pages|ZMSCORE %cachekeys> [[ #url ]]
SORT %<jobs|urls> ALPHA LIMIT 0 5
EXPIRE %LONG 100000 ; PERSIST %LONG
RENAME %LONG %tmp ; RENAME %tmp %LONG
MEMORY USAGE %LONG
KEYS <%string|{tag}none*|none*>
SCAN 0 <|COUNT 100|MATCH {tag}none*|MATCH %string|TYPE list>
SCAN 0 MATCH {tag}none* COUNT 1000000
CLUSTERSCAN 0 ~ SCAN 0
CLUSTER <COUNTKEYSINSLOT 8338|GETKEYSINSLOT 8338 5>
<SORT|SORT_RO> %numbers <|LIMIT 0 5>
SORT %numbers DESC LIMIT #h 5
SORT %numbers STORE %tmp
SORT %<list|set|sortedzset> <ALPHA|BY nosort|BY nosort DESC> LIMIT 0 5
SORT %<list|sortedzset> BY nosort LIMIT #h 5
SORT %numbers <BY {tag}weight*|GET {tag}name*> LIMIT 0 5

LLEN %list
LINDEX %list <0|-1|#h|-#h>
LRANGE %list <0 4|-5 -1|#h #h|0 -1>
LSET %list <#h #mid|-1 #last>
LPOS %list <m000001|#last|#last RANK -1|none MAXLEN 5|m000001 COUNT 1|none COUNT 0>
<LPUSH|LPUSHX> %list x ; LPOP %list
<RPUSH|RPUSHX> %list x ; RPOP %list
RPUSH %list [[ #j ]] ; RPOP %list #k
LPUSH %list [[ #j ]] ; LTRIM %list #k -1
LPUSH %list x ; <BLPOP %list 0|LMPOP 1 %list LEFT|BLMPOP 0 1 %list LEFT COUNT 1|LREM %list 1 x>
RPUSH %list x ; <BRPOP %list 0|LREM %list -1 x|LREM %list 0 x|LTRIM %list 0 -2>
RPUSH %list x ; BRPOP [[ %tmp:#j ]] %list 0
LINSERT %list BEFORE m000001 x ; LREM %list 1 x
LINSERT %list AFTER #mid x ; LREM %list -1 x
LTRIM %list 0 -1
<LINDEX %numbers #h|LRANGE %numbers #h #h|LRANGE %numbers 0 -1|LPOS %numbers -1|LREM %numbers 0 -1>
LPUSH %numbers 1000000 ; LPOP %numbers
COPY %numbers %tmp => <LSET %tmp #h 1|RPOPLPUSH %tmp %tmp|LMOVE %tmp %tmp LEFT LEFT>
COPY %numbers %tmp => LINSERT %tmp AFTER #h -1 ; LREM %tmp 1 -1
<RPUSH %longlist x ; RPOP %longlist|LPOS %longlist x|LLEN %longlist|LREM %longlist 1 x>
LRANGE %list <#n -1|-1000000 4|5 1>
LINDEX %list #n
COPY %list %tmp#i => <LTRIM %tmp#i 0 4|LTRIM %tmp#i -5 -1|LPOP %tmp#i #h>
SORT %list BY nosort GET {tag}none* STORE %tmp#i => LREM %tmp#i <0|-#h> ""
<RPOPLPUSH %list %list|BRPOPLPUSH %list %list 0> ; LMOVE %list %list LEFT RIGHT
BLMOVE %list %tmp LEFT LEFT 0 ; LMOVE %tmp %list LEFT LEFT
LMOVEM %list %list LEFT LEFT COUNT 2 BULK ~ LMOVE %list %list LEFT LEFT
BLMOVEM %list %list LEFT LEFT 0 COUNT 2 BULK ~ LMOVE %list %list LEFT LEFT

<HGET|HEXISTS|HSTRLEN> %hash #mid
<HLEN|HKEYS|HVALS|HGETALL> %hash
HMGET %hash [[ #member ]]
<HSET|HMSET|HSETNX> %hash new 1 ; HDEL %hash new
HSET %hash [[ new#j 1 ]] ; HDEL %hash [[ new#j ]]
HINCRBY %<hash|longhash> #mid 1
<HSTRLEN|HEXISTS> %longhash long
<HKEYS %longhash|HSCAN %longhash 0 NOVALUES|HRANDFIELD %longhash>
HINCRBYFLOAT %hash #last 1.5
HSET %hash new 1 ; HGETDEL %hash FIELDS 1 new
HRANDFIELD %hash <|5|-5|-#n|#n|5 WITHVALUES|#h>
HSCAN %hash 0 <|MATCH none*|NOVALUES|COUNT 1000>
<HTTL|HPTTL|HEXPIRETIME|HPEXPIRETIME|HGETEX> %hash FIELDS 1 #mid
COPY %hash %tmp => <HEXPIRE|HPEXPIRE|HEXPIREAT> %tmp 4000000000 FIELDS 1 #mid ; HPERSIST %tmp \
FIELDS 1 #mid
COPY %hash %tmp => HPEXPIREAT %tmp 4000000000000 FIELDS #k [[ #member ]]
COPY %hash %tmp => <HSETEX %tmp EX 1000 FIELDS 1 #mid 1|HGETEX %tmp EX 1000 FIELDS 1 #mid>
HIMPORT PREPARE fields a b => HIMPORT SET %tmp fields 1 2 ~ HSET %tmp a 1 b 2

<SCARD|SMEMBERS> %<set|intset>
SISMEMBER %<set|intset> 5
SMISMEMBER %set [[ #member ]]
SADD %<set|intset|longset> -1 ; SREM %<set|intset|longset> -1
SADD %set [[ new#j ]] ; SREM %set [[ new#j ]]
SMOVE %set %tmp #mid ; SMOVE %tmp %set #mid
SRANDMEMBER %<set|intset> <|5|-5|-#n|#n|#h>
COPY %set %tmp => SADD %tmp #i ; SPOP %tmp <|1>
COPY %set %tmp#i => SPOP %tmp#i <#h|#n>
SSCAN %<set|intset> 0 <|MATCH none*>
<SINTER|SDIFF|SUNION|SINTERSTORE %tmp|SDIFFSTORE %tmp|SUNIONSTORE %tmp> %set %otherset
<SINTER|SDIFF|SINTERSTORE %tmp|SDIFFSTORE %tmp> <%set %set.small|%set.small %set|%set %set>
<SINTER|SDIFF> <%set %tmp|%tmp %set|%intset %intset.small|%intset.small %intset>
<SINTER|SDIFF|SUNION|SDIFFSTORE %tmp> %set [[ %set.#j ]]
<SINTER|SDIFF> %set.small [[ %set ]]
<SINTER|SDIFF> %set %otherset [[ %intset.#j ]]
SDIFF %set [[ %intset.#j ]] %otherset
SUNION [[ %intset.#j ]]
<SINTER|SINTERCARD #k|ZINTER #k> [[ %disjoint.#j ]]
<SINTER %set %set %set|SUNION %set|SUNION %set %set|SDIFF %set %otherset %set|SDIFF %set>
SINTERCARD <1 %set|3 %set %otherset %tmp>
SINTERCARD 2 <%set %otherset|%set %set|%set %set.small> <|LIMIT 5>
SDIFFCARD 2 %set %otherset LIMIT 5 ~ SINTERCARD 2 %set %otherset LIMIT 5
SUNIONCARD 2 %set %otherset LIMIT 5 ~ SINTERCARD 2 %set %otherset LIMIT 5
SDIFFCARD #K %set [[ %set.#j ]] ~ SDIFF %set [[ %set.#j ]]
SUNIONCARD #K %set [[ %set.#j ]] <|APPROX> ~ SUNION %set [[ %set.#j ]]
<STTL|SPTTL|SEXPIRETIME|SPEXPIRETIME> %set MEMBERS 1 #mid ~ SISMEMBER %set #mid
COPY %set %tmp => SADDEX %tmp EX 1000 MEMBERS 1 #mid ~ SADD %tmp #mid
COPY %set %tmp => <SEXPIRE|SPEXPIRE|SEXPIREAT> %tmp 4000000000 MEMBERS 1 #mid ; SPERSIST %tmp \
MEMBERS 1 #mid ~ SADD %tmp #mid
COPY %set %tmp => SPEXPIREAT %tmp 4000000000000 MEMBERS 1 #mid ~ SADD %tmp #mid

ZCARD %zset
<ZSCORE|ZRANK|ZREVRANK> %<zset|lex> #mid
ZMSCORE %zset [[ #member ]]
ZCOUNT %zset 1 +inf
ZLEXCOUNT %lex [m000001 +
ZADD %<zset|lex|longzset> 0 new ; ZREM %<zset|lex|longzset> new
ZADD %zset [[ #j new#j ]] ; ZREM %zset [[ new#j ]]
ZINCRBY %zset #h #mid ; ZINCRBY %zset -#h #mid
<ZRANGE|ZREVRANGE> %zset <0 4|-5 -1|#h #h|0 -1 WITHSCORES>
<ZRANGEBYSCORE %zset -inf +inf|ZREVRANGEBYSCORE %zset +inf -inf> LIMIT <0|#h|#n|-1> 5
<ZRANGEBYLEX %lex - +|ZREVRANGEBYLEX %lex + -> LIMIT <0|#h> 5
ZRANGEBYSCORE %lex <(0 1|0 0 LIMIT #h 5>
ZRANGE %zset #h 0 BYSCORE REV LIMIT 0 5
ZRANGESTORE %tmp %zset <0 4|0 -1|-inf +inf BYSCORE LIMIT #h 5>
ZADD %zset -1 new ; <ZPOPMIN %zset|BZPOPMIN %zset 0|ZMPOP 1 %zset MIN|BZMPOP 0 1 %zset MIN COUNT 1>
ZADD %zset #n new ; <ZPOPMAX %zset|BZPOPMAX %zset 0>
ZADD %zset -1 new ; <ZREMRANGEBYRANK %zset 0 0|ZREMRANGEBYSCORE %zset -inf -1>
ZADD %lex 0 new ; ZREMRANGEBYLEX %lex [new +
COPY %zset %tmp#i => <ZREMRANGEBYRANK %tmp#i 2 -3|ZREMRANGEBYSCORE %tmp#i 0 #h|ZPOPMIN %tmp#i #h>
ZRANDMEMBER %zset <|5|-5|-#n|#n|5 WITHSCORES|#h>
ZSCAN %zset 0 <|MATCH none*>
<ZINTER|ZDIFF|ZUNION|ZINTERSTORE %tmp|ZDIFFSTORE %tmp|ZUNIONSTORE %tmp> 2 %zset %otherzset
<ZINTER|ZDIFF|ZINTERSTORE %tmp> 2 <%zset %zset.small|%zset.small %zset|%zset %zset>
<ZINTER|ZDIFF> 2 <%zset.small %set|%set.small %zset|%zset.small %intset|%tmp %zset|%set %tmp>
ZUNIONSTORE %tmp <1 %zset WEIGHTS 2|2 %zset %set AGGREGATE MAX>
<ZINTER|ZDIFF|ZUNION|ZDIFFSTORE %tmp> #K %zset [[ %zset.#j ]]
<ZINTER|ZDIFF> #K %zset.small [[ %zset ]]
<ZINTER|ZUNION|ZINTERCARD> <1 %zset|2 %zset %zset>
ZINTERCARD 2 %otherzset %zset LIMIT 5
ZINTERCARD 2 <%zset %otherzset|%zset %set|%zset %zset.small> <|LIMIT 5>
<ZMOVE %zset %tmp MIN|BZMOVE %zset %tmp MIN 0> ; ZADD %zset 0 m000000 ~ ZADD %zset 0 m000000
ZMOVEMEMBER %zset %tmp MEMBERS 1 #mid ; ZADD %zset #h #mid ~ ZADD %zset #h #mid

GEOADD %geo 10 50 new ; ZREM %geo new
<GEOPOS|GEOHASH> %geo [[ #member ]]
GEODIST %geo m000001 #mid
<GEORADIUS|GEORADIUS_RO> %geo 10 50 2 km
<GEORADIUSBYMEMBER|GEORADIUSBYMEMBER_RO> %geo #mid 2 km WITHDIST ASC
GEOSEARCH %geo FROMLONLAT 11 51 <BYRADIUS 500 km|BYBOX 900 900 km> <COUNT 5|COUNT 5 ANY|DESC>
GEOSEARCHSTORE %tmp %geo FROMMEMBER #mid BYRADIUS <2 km|500 km COUNT 5 ANY|500 km>

XLEN %stream
XRANGE %stream <- + COUNT 5|#h + COUNT 5|#h #h|- +>
XREVRANGE %stream <+ - COUNT 1|#h - COUNT 5>
XREAD COUNT 5 STREAMS %stream <0|#h|$|+>
<XRANGE %deleted 2 + COUNT 1|XREVRANGE %deleted #h - COUNT 1|XINFO STREAM %deleted>
XREADGROUP GROUP g many COUNT 5 STREAMS %deleted 0
XREADGROUP GROUP g few COUNT 1 CLAIM 0 STREAMS %deleted >
XADD %longstream #id field value ; XDEL %longstream #id
XGROUP CREATE %longstream new 0 ; XGROUP DESTROY %longstream new
XREAD COUNT 1 STREAMS [[ %stream.#j ]] [[ 0 ]]
COPY %STREAM %tmp => XADD %tmp MAXLEN #n * field value
COPY %stream %tmp => XADD %tmp <|MAXLEN ~#n|MINID 1|IDMPAUTO producer> * field #i
COPY %<pending|groups> %tmp => XADD %tmp <ACKED|DELREF> MAXLEN #h * field value
COPY %producers %tmp => XADD %tmp IDMP m000000 #i * field value
COPY %<stream|producers> %tmp => XCFGSET %tmp IDMP-MAXSIZE 100
COPY %stream %tmp => XIDMPRECORD %tmp producer #i #h-0
COPY %STREAM %tmp => XADD %tmp #id field value ; XDEL %tmp #id
COPY %STREAM %tmp => XADD %tmp #id field value ; XDELEX %tmp <DELREF|ACKED> IDS 1 #id
COPY %stream %tmp#i => XDEL %tmp#i [[ #J-0 ]]
XTRIM %<stream|pending> <MAXLEN #n|MINID 1|MAXLEN ~#n>
XTRIM %pending MAXLEN 0 ACKED
COPY %<stream|pending> %tmp#i => XTRIM %tmp#i <MAXLEN 5|MINID #h|MAXLEN ~5 LIMIT 100>
COPY %stream %tmp => XSETID %tmp #id
XINFO <STREAM|GROUPS> %STREAM
XINFO STREAM %<stream|pending|consumers> FULL <|COUNT 1>
XINFO CONSUMERS %<pending|consumers> g
XPENDING %<pending|consumers> g <|- + 5|#h + 5|IDLE 100000000 - + 5>
XPENDING %pending g <- + 5 few|#h + 5 many|- + 5 none|IDLE 100000000 - + 5 few>
XREADGROUP GROUP g <few|many> COUNT 5 STREAMS %pending <0|#h>
XREADGROUP GROUP g few COUNT 5 <|CLAIM 100000000> STREAMS %pending >
COPY %pending %tmp => XREADGROUP GROUP g few COUNT 5 CLAIM 0 STREAMS %tmp >
COPY %<pending|consumers|groups> %tmp => XADD %tmp #id field value ; XREADGROUP GROUP g few \
COUNT 1 STREAMS %tmp > ; <XACK %tmp g|XACKDEL %tmp g ACKED IDS 1> #id
XREADGROUP GROUP g few COUNT 1 NOACK STREAMS %backlog > ; XGROUP SETID %backlog g #h
XCLAIM %pending g few 0 #h-0 ; XCLAIM %pending g many 0 #h-0 JUSTID
XCLAIM %pending g many 0 [[ #J-0 ]] JUSTID
XAUTOCLAIM %pending g many <0|100000000> <0|#h> COUNT 2
XAUTOCLAIM %consumers g m000000 0 0 COUNT 1 JUSTID
COPY %pending %tmp#i => <XACK %tmp#i g [[ #J-0 ]]|XGROUP DELCONSUMER %tmp#i g many>
COPY %<pending|consumers> %tmp => XNACK %tmp g FAIL IDS 1 #h-0 ; XCLAIM %tmp g few 0 #h-0
XGROUP CREATE %STREAM new <0|$> ; XGROUP DESTROY %STREAM new
XGROUP CREATECONSUMER %<pending|consumers> g new ; XGROUP DELCONSUMER %<pending|consumers> g new

<ARCOUNT|ARLEN|ARNEXT|ARINFO> %<array|sparse>
ARINFO %array FULL
ARGET %<array|sparse> #h
ARMGET %array [[ #j ]]
ARGETRANGE %array <0 4|0 #n|#n 0>
ARSET %<array|longarray> #h #h
ARMSET %array [[ #j #j ]]
ARSET %<array|sparse> 3 3 ; <ARDEL %<array|sparse> 3|ARDELRANGE %<array|sparse> 3 3>
COPY %<array|sparse> %tmp#i => ARDELRANGE %tmp#i 2 1000000000
ARSCAN %<array|sparse> <0 1000000000|1000000000 0> LIMIT 5
ARGREP %sparse 0 1000000000 <MATCH m0 LIMIT 5|EXACT none|GLOB *none*|RE n.ne>
AROP %array 0 <4|#n> <SUM|MAX|XOR|USED|MATCH 5>
AROP %sparse 0 1000000000 USED
ARLASTITEMS %ring 5 <|REV>
ARRING %ring #n value
COPY %array %tmp => ARSEEK %tmp #h ; ARINSERT %tmp value

<VCARD|VDIM|VINFO|VRANDMEMBER> %vectors
<VEMB|VGETATTR|VISMEMBER|VLINKS> %vectors m000005
VRANDMEMBER %vectors <5|-5>
VRANGE %vectors <-|[m000005> + 5
VSETATTR %vectors m000005 {"n":5}
VADD %vectors VALUES 4 1 2 3 4 new ; VREM %vectors new
VSIM %vectors ELE m000005 COUNT 5 <|FILTER .n==5|TRUTH>
"""

MODULES = """
JSON.GET %object <|$.flag|$.end|$.big.#mid|$..end>
JSON.GET %items <$[0]|$[-1]|$[#h]|$[0:5]|$[?(@==5)]>
JSON.GET %object [[ $.big.#member ]]
JSON.MGET [[ %object.#j ]] $.end
JSON.SET %object <$.flag true|$.end 1|$.big.#mid 1>
JSON.NUMINCRBY %longobject $.end 0
<JSON.GET %longobject $.end|JSON.STRLEN %longobject $.long|JSON.OBJKEYS %longobject>
JSON.SET %items <$[0]|$[-1]> 1
JSON.MSET [[ %object.#j $.end 1 ]]
JSON.GET %<object|items> => JSON.SET %tmp $ #reply
JSON.SET %object $.big.new 1 ; <JSON.DEL|JSON.FORGET> %object $.big.new
JSON.MERGE %object $ {"end":1}
<JSON.NUMINCRBY %object $.end 0|JSON.NUMMULTBY %object $.end 1|JSON.NUMPOWBY %object $.end 1>
JSON.TOGGLE %object $.flag
JSON.STRAPPEND %object $.text '"b"' ; JSON.SET %object $.text '"a"'
JSON.STRLEN %object $.text
<JSON.TYPE|JSON.OBJLEN|JSON.OBJKEYS> %object <$|$.big>
<JSON.RESP|JSON.DEBUG MEMORY> %object $.end
JSON.ARRLEN %items $
JSON.ARRINDEX %items $ <1|-1>
JSON.ARRAPPEND %items $ 1 ; JSON.ARRPOP %items $
JSON.ARRINSERT %items $ 0 1 ; JSON.ARRPOP %items $ 0
JSON.ARRTRIM %items $ 0 #n
JSON.ARRAPPEND %object $.small 1 ; JSON.CLEAR %object $.small
<BF.ADD|BF.EXISTS> %bloom #mid
<BF.MADD %bloom|BF.MEXISTS %bloom|BF.INSERT %bloom ITEMS> [[ #member ]]
<BF.CARD|BF.INFO|BF.DEBUG> %bloom
BF.RESERVE %tmp#i 0.01 #n
BF.SCANDUMP %bloom <0|1>
BF.SCANDUMP %bloom 0 => BF.LOADCHUNK %tmp#i #reply
CF.ADD %cuckoo new ; CF.DEL %cuckoo new
<CF.ADDNX|CF.EXISTS|CF.COUNT> %cuckoo #mid
CF.INSERT %cuckoo ITEMS new ; CF.DEL %cuckoo new
<CF.MEXISTS %cuckoo|CF.INSERTNX %cuckoo ITEMS> [[ #member ]]
<CF.INFO|CF.DEBUG|CF.COMPACT> %cuckoo
CF.RESERVE %tmp#i #n
CF.SCANDUMP %cuckoo <0|1>
CF.SCANDUMP %cuckoo 0 => CF.LOADCHUNK %tmp#i #reply
<CMS.INCRBY %cms #mid 1|CMS.QUERY %cms [[ #member ]]|CMS.INFO %cms>
<CMS.INITBYDIM %tmp#i #n 4|CMS.INITBYPROB %tmp#i 0.01 0.01>
CMS.INITBYDIM %tmp #n 4 => CMS.MERGE %tmp 2 %cms %cms
<TOPK.ADD|TOPK.QUERY|TOPK.COUNT> %topk #mid
TOPK.INCRBY %topk #mid 1000
<TOPK.LIST|TOPK.INFO> %topk
TOPK.RESERVE %tmp#i 10 #n 4 0.9
TDIGEST.ADD %digest 5 <|; TDIGEST.QUANTILE %digest 0.5>
<TDIGEST.BYRANK|TDIGEST.BYREVRANK|TDIGEST.CDF|TDIGEST.RANK|TDIGEST.REVRANK> %digest [[ #j ]]
<TDIGEST.MIN|TDIGEST.MAX|TDIGEST.INFO> %digest
TDIGEST.TRIMMED_MEAN %digest 0.1 0.9
TDIGEST.CREATE %tmp#i ; TDIGEST.RESET %tmp#i
TDIGEST.MERGE %tmp #K %digest [[ %digest.#j ]] OVERRIDE
<TS.GET|TS.INFO> %series
TS.ADD %series <1|#h|#n> 5
TS.MADD [[ %series.#j 10 5 ]]
TS.ADD %tmp #i 5 RETENTION #n
TS.INCRBY %series 1 TIMESTAMP #n ; TS.DECRBY %series 1 TIMESTAMP #n
TS.DEL %series #h #h ; TS.ADD %series #h 5
TS.ALTER %series RETENTION 0
TS.CREATE %tmp#i LABELS kind temporary
TS.CREATE %tmp => TS.CREATERULE %series %tmp AGGREGATION avg 10 ; TS.DELETERULE %series %tmp
<TS.RANGE|TS.REVRANGE> %series <- +|#h #h|- + COUNT 5|- + FILTER_BY_TS #h|- + FILTER_BY_VALUE 3 3>
<TS.RANGE|TS.REVRANGE> %series - + <|COUNT 2> AGGREGATION avg 5
TS.RANGE %series - + FILTER_BY_VALUE 0 50 COUNT 5
<TS.MRANGE|TS.MREVRANGE> - + COUNT 5 FILTER key= %series <|GROUPBY key REDUCE max>
<TS.MGET FILTER|TS.QUERYINDEX|TS.MRANGE - + FILTER> <|id#n=5> all= %labeled
<TS.NRANGE|TS.NREVRANGE> 2 %series %series.small - + COUNT 5 ~ TS.RANGE %series - + COUNT 5
TS.READ %series #h MAX_COUNT 5 ~ TS.RANGE %series #h + COUNT 5
TS.QUERYLABELS LABELS FILTER id#n=5 all= %labeled ~ TS.QUERYINDEX id#n=5 all= %labeled
<EXPIRE %MODULE 100000 ; PERSIST %MODULE|RENAME %MODULE %tmp ; RENAME %tmp %MODULE>
<DUMP|MEMORY USAGE> %MODULE
FT.SEARCH %index <m000005|common|*|'common m000005'|'@n:[5 5]'|'@g:{1} m000006'> LIMIT 0 5
FT.AGGREGATE %index <m000005|*> GROUPBY 1 @g REDUCE COUNT 0
FT.PROFILE %index SEARCH QUERY m000005
<FT.EXPLAIN|FT.EXPLAINCLI|FT.SPELLCHECK> %index commen
<FT.INFO %index|FT.TAGVALS %index g|FT.SYNDUMP %index>
<FT.GET|FT.MGET> %index none
FT.SUGADD %suggestions new 1 ; FT.SUGDEL %suggestions new
<FT.SUGLEN %suggestions|FT.SUGGET %suggestions #mid|FT.SUGGET %suggestions m MAX 5>
FT.DICTADD %dictionary new ; FT.DICTDEL %dictionary new
FT.DICTDUMP %dictionary
"""

SHORTHANDS = {
    "%VALUE": "%<string|list|hash|set|intset|zset|stream|pending|array>",
    "%STREAM": "%<stream|pending|consumers|groups|backlog|producers>",
    "%LONG": "%<longlist|longhash|longstream>",
    "%MODULE": "%<object|bloom|cuckoo|cms|topk|digest|series>",
}

# The groups of COMMAND DOCS that have no data commands.
OTHER_GROUPS = "cluster", "connection", "pubsub", "scripting", "server", "transactions"

# The commands of the other groups that need no workload, with the reason.
UNMEASURED = {
    r"migrate|wait|waitaof": "needs another server or a disk, as in the suite `operations`",
    r"bitconvert|bitroarop|ts\.shardquery|ft\._.*": "is internal, or an alias for replication",
    r"pfdebug|pfselftest": "is for debugging",
    r"ft\.(create|alter|dropindex|alias.*|config|synupdate|del)": "manages an index",
    r"ft\.(cursor|hybrid)": "continues or combines the queries of FT.AGGREGATE and FT.SEARCH",
}

# The costs that a document in docs/decisions/ justifies: a pattern for the name of the measurement,
# the document, and the lowest ratio that it explains.
EXCEPTIONS = [
    (r"^(KEYS|SCAN) .*, 10 (elements|other keys)$", "breadth-costs.md", 0.2),
    (r"^SCAN .*\(script\), (120|1,000) elements$", "breadth-costs.md", 0.2),
    (r"^DUMP %(stream|pending)", "stream-nodes.md", 0.1),
    # Chunks are compressed with `pco`, so a read decodes a whole one, and DUMP converts all.
    (r"^DUMP %series", "data-type-costs.md", 0.03),
    (r"^TS\.(M?RANGE|M?REVRANGE|ADD|DEL) .*%series", "data-type-costs.md", 0.2),
    # A label query makes a lookup in each shard.
    (r"^TS\.\w+ .*%labeled", "data-type-costs.md", 0.12),
    # The elements of arrays and JSON documents are stored as text.
    (r"^(AROP|DUMP %array|JSON\.)", "data-type-costs.md", 0.15),
    (r"^(AR(M?GET|M?SET|GETRANGE)|COPY) %array|^VSETATTR.*\(script", "data-type-costs.md", 0.3),
    (r"^S(DIFF|INTER|UNION)STORE .*\(TTLs", "data-type-costs.md", 0.2),
    (r"^SWAPDB", "command-costs.md", 0.002),
    (r"^RANDOMKEY(?! \((MULTI|script)).*( elements|, 10 other keys)", "command-costs.md", 0.25),
    (r"^EVAL .*ipairs\(ARGV\).*1,000 inputs", "command-costs.md", 0.25),
    (r"^DUMP %(hash|set|zset) => RESTORE.*, (10|120) elements", "command-costs.md", 0.1),
    (r"^(CMS\.INITBYDIM|TOPK\.RESERVE) %tmp#i", "command-costs.md", 0.01),
    (r"=> [BC]F\.LOADCHUNK", "command-costs.md", 0.1),
    (r"^FT\.DICTADD", "command-costs.md", 0.1),
    (r"^DUMP %list|^ARGREP .* RE ", "command-costs.md", 0.4),
]


@dataclass(frozen=True)
class Workload:
    text: str
    needs_modules: bool

    @property
    def setup(self) -> str:
        return self.text.rpartition(" => ")[0]

    @property
    def commands(self) -> str:
        return self.text.rpartition(" => ")[2].partition(" ~ ")[0]

    @property
    def stand_in(self) -> str:
        return self.text.partition(" ~ ")[2]

    @property
    def names(self) -> set[str]:
        return {command.split()[0].lower() for command in self.commands.split(" ; ")}


def expand_choices(line: str) -> list[str]:
    if not (choice := re.search(r"<([^<>]*\|[^<>]*)>", line)):
        return [" ".join(line.split())]
    return [text for option in choice[1].split("|")
            for text in expand_choices(line.replace(choice[0], option))]


def parse(table: str, needs_modules: bool) -> list[Workload]:
    for name, choices in SHORTHANDS.items():
        table = table.replace(name, choices)
    texts = (text for line in table.splitlines() if line for text in expand_choices(line))
    return [Workload(text, needs_modules) for text in dict.fromkeys(texts)]


WORKLOADS = parse(CORE, needs_modules=False) + parse(MODULES, needs_modules=True)
