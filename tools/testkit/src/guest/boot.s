# The boot sector of the test guest. It keeps a record in the second sector of its first virtio disk, watches the power
# button, and takes commands from the keys 1 to 9. program.rs describes both; boot.bin is this file, assembled.
#
# It calls no BIOS service: a wakeup resets all devices, and SeaBIOS does not set its drivers up again.

        .intel_syntax noprefix
        .code16

        .set ORIGIN, 0x7c00
        # A virtio request: its header, the record, and its status.
        .set HEADER, 0x8ff0
        .set RECORD, 0x9000
        .set STATUS, 0x9200
        .set BOOTS, RECORD
        .set WRITES, RECORD + 4
        .set SHUTDOWNS, RECORD + 8
        .set KEYS, RECORD + 12
        .set MANNER, RECORD + 16
        .set SHUTTING_DOWN, RECORD + 17
        .set QUEUE, 0x1000
        # Up to the first page of the used ring of the largest queue, which has 1024 entries. A vhost-user back end
        # continues from the index that it finds there, and QEMU loads no migration in which the two indices disagree.
        .set QUEUE_LEN, 0x6000
        .set READ, 0
        .set WRITE, 1
        # The keys, from 0.
        .set BUSY, 1
        .set DEAF, 2
        .set SLOW, 3
        .set LINGERING, 4
        .set SUSPEND, 6
        .set PANIC, 7
        .set READ_FAULTY, 8
        .set FIRST_KEY_RELEASED, 0x82
        # ACPI registers, where SeaBIOS puts them.
        .set PM1_STATUS, 0x600
        .set PM1_ENABLE, 0x602
        .set PM1_CONTROL, 0x604
        .set POWER_BUTTON, 0x100
        .set SLEEP_S3, 0x2400
        .set SLEEP_S5, 0x2000
        .set PVPANIC, 0x505
        .set FAULTY_SLOT, 0x1e
        # Timer interrupts; there are 18 a second.
        .set SLOW_TICKS, 55

start:  xor ax, ax
        mov ds, ax
        mov es, ax
        mov ss, ax
        mov sp, ORIGIN
        cld
        mov al, READ
        call own_disk
        inc dword ptr [BOOTS]
        movzx ax, byte ptr [ORIGIN + first_manner - start]
        mov word ptr [MANNER], ax

        # FS reaches all memory. The tables lead from the RSDP by the RSDT and the FADT to the FACS' waking vector.
        cli
        lgdt [ORIGIN + gdt - start]
        mov eax, cr0
        inc ax
        mov cr0, eax
        push 8
        pop fs
        dec ax
        mov cr0, eax
        mov esi, 0xe0000 - 16
scan:   add esi, 16
        cmp dword ptr fs:[esi], 0x20445352
        jne scan
        mov esi, fs:[esi + 16]
        mov esi, fs:[esi + 36]
        mov esi, fs:[esi + 36]
        mov word ptr fs:[esi + 12], ORIGIN + awake - start

        # As in any system, a press of the button is lost until its driver runs.
awake:  xor ax, ax
        mov ds, ax
        mov es, ax
        mov ss, ax
        mov sp, ORIGIN
        mov dx, PM1_STATUS
        mov ax, POWER_BUTTON
        out dx, ax
        mov dl, PM1_ENABLE & 0xff
        out dx, ax
        # The keyboard: scan code set 1, no interrupts.
        mov al, 0x60
        out 0x64, al
        mov al, 0x40
        out 0x60, al
        # Only the timer interrupts.
        mov al, 0xfe
        out 0x21, al

        # BP counts the ticks since the shutdown began.
store:  call write
idle:   sti
        hlt
        inc bp
        in al, 0x64
        test al, 1
        jnz key
        mov bl, [MANNER]
        cmp byte ptr [SHUTTING_DOWN], 0
        jne shutting_down
        mov dx, PM1_STATUS
        in ax, dx
        out dx, ax
        cmp bl, DEAF
        je idle
        test ax, POWER_BUTTON
        jnz pressed
        cmp bl, BUSY
        jne idle
        test bp, 3
        jnz idle
        jmp store
pressed:
        inc byte ptr [SHUTTING_DOWN]
        xor bp, bp
        jmp store

shutting_down:
        cmp bl, LINGERING
        je idle
        cmp bl, SLOW
        jne finish
        cmp bp, SLOW_TICKS
        jb idle
finish: inc word ptr [SHUTDOWNS]
        call write
        mov ax, SLEEP_S5
sleep:  mov dx, PM1_CONTROL
        out dx, ax
halt:   cli
        hlt
        jmp halt

        # A key counts when it is released, since that would wake a guest that has suspended itself at the press.
key:    in al, 0x60
        sub al, FIRST_KEY_RELEASED
        cmp al, READ_FAULTY
        ja idle
        je read_faulty
        inc word ptr [KEYS]
        cmp al, SUSPEND
        je suspend
        ja panic
        cmp al, LINGERING
        ja store
        mov [MANNER], al
        jmp store
suspend:
        mov ax, SLEEP_S3
        jmp sleep
panic:  mov dx, PVPANIC
        mov al, 1
        out dx, al
        jmp halt
read_faulty:
        # The data go elsewhere, so that the record stays.
        mov bx, FAULTY_SLOT << 11
        mov si, STATUS + 0x200
        mov al, READ
        call request
        jmp store

write:  inc dword ptr [WRITES]
        mov al, WRITE
        # Reads or writes (AL) the record, on the first virtio disk of the PCI bus.
own_disk:
        push ax
        xor bx, bx
next:   add bh, 8
        mov bl, 0
        call select
        in eax, dx
        cmp eax, 0x10011af4
        jne next
        pop ax
        mov si, RECORD

        # Reads or writes (AL) the second sector of the disk at the PCI address BX, to or from SI. The legacy interface
        # is used, from a reset; a driver that accepts no features gets durable writes.
request:
        push ax
        xor ax, ax
        mov di, QUEUE
        mov cx, QUEUE_LEN
        rep stosb
        mov di, HEADER
        mov cl, 16
        rep stosb
        pop ax
        mov [HEADER], al
        inc byte ptr [HEADER + 8]
        # Three descriptors: address, length, flags and next.
        mov di, QUEUE
        mov word ptr [di], HEADER
        mov byte ptr [di + 8], 16
        inc byte ptr [di + 12]
        inc byte ptr [di + 14]
        mov [di + 16], si
        mov byte ptr [di + 25], 2
        imul ax, ax, -2
        add al, 3
        mov [di + 28], al
        mov byte ptr [di + 30], 2
        mov byte ptr [di + 33], STATUS >> 8
        inc byte ptr [di + 40]
        mov byte ptr [di + 44], 2
        # Its ports, from 0xe000 + 0x80 for each slot; then the command: ports and DMA, but no interrupts.
        mov bl, 0x10
        call select
        mov ax, bx
        shr ax, 4
        add ax, 0xe000 - 1
        out dx, ax
        push ax
        mov bl, 0x04
        call select
        mov ax, 0x405
        out dx, ax
        pop dx
        add dl, 18
        xor eax, eax
        out dx, al
        sub dl, 10
        inc ax
        out dx, eax
        add dl, 10
        mov al, 7
        out dx, al
        mov [STATUS], al
        # The ring of available requests follows the descriptors, whose number the device chooses.
        sub dl, 6
        in ax, dx
        imul di, ax, 16
        inc byte ptr [di + QUEUE + 2]
        add dl, 4
        xor ax, ax
        out dx, ax
pending:
        sti
        hlt
        cmp byte ptr [STATUS], 7
        je pending
        # Both disks use this queue.
        add dl, 2
        out dx, al
        ret

        # Selects the PCI register BX, which is then at the port DX.
select: mov eax, 0x80000000
        mov ax, bx
        mov dx, 0xcf8
        out dx, eax
        mov dl, 0xfc
        ret

        # The table's unused first entry holds its own limit and address.
gdt:    .word 15, ORIGIN + gdt - start, 0, 0
        .byte 0xff, 0xff, 0, 0, 0, 0x93, 0x8f, 0

        .org 509
first_manner:
        .byte 0, 0x55, 0xaa
